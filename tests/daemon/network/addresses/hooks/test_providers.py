"""The hooks hetzner and cloudflare, against stand-ins."""

from __future__ import annotations

from collections.abc import Iterator
from types import ModuleType, SimpleNamespace

import pytest
import trio

from daemon.network.addresses.hooks import cloudflare, hetzner
from daemon.network.addresses.hooks.main import run_verb
from daemon.network.addresses.hooks.provider import Failure
from daemon.network.addresses.hooks.runner import HookFailed, run_hook
from tests.daemon.network.addresses.hooks.stand_ins import TOKEN, Cloudflare, Hetzner, serving

NAME = "app.example.test."


class Hooks:
    def __init__(self) -> None:
        self.hetzner, self.cloudflare, self.writes = Hetzner(), Cloudflare(), list[str]()
        self.variables = {"HCLOUD_TOKEN": TOKEN, "CLOUDFLARE_API_TOKEN": TOKEN, "FAIRWAY_TTL": "30"}

    def __call__(self, *arguments: str, **more: str) -> list[str]:
        return run_verb(arguments, {**self.variables, **more})

    def served(self, provider: str) -> list[tuple[str, int]]:
        if provider == "cloudflare":
            return sorted((each["content"], each["ttl"]) for each in self.cloudflare.records.values())
        return sorted((one["value"], each["ttl"]) for each in self.hetzner.rrsets.values() for one in each["records"])


@pytest.fixture
def hooks(monkeypatch: pytest.MonkeyPatch) -> Iterator[Hooks]:
    made = Hooks()
    monkeypatch.setattr(hetzner, "POLL_S", 0)
    monkeypatch.setenv("no_proxy", "*")
    with serving(made.hetzner, made.writes) as one, serving(made.cloudflare, made.writes) as other:
        made.variables.update(HCLOUD_ENDPOINT=one, CLOUDFLARE_BASE_URL=other)
        yield made


@pytest.mark.parametrize("provider", ["hetzner", "cloudflare"])
def test_records_follow_and_a_repeat_writes_nothing(hooks: Hooks, provider: str) -> None:
    name = "*.apps.example.test."
    hooks(provider, "set", name, "192.0.2.1", "192.0.2.2", "2001:db8::1")
    assert hooks.served(provider) == [("192.0.2.1", 60), ("192.0.2.2", 60), ("2001:db8::1", 60)]
    for _ in range(2):
        hooks.writes.clear()
        hooks(provider, "set", name, "192.0.2.2", "192.0.2.3", FAIRWAY_TTL="90")
        assert hooks.served(provider) == [("192.0.2.2", 90), ("192.0.2.3", 90)]
    assert hooks.writes == []
    for beat in ("beat=1", "beat=2"):
        hooks(provider, "set-txt", f"_fairway-eu.{NAME}", beat, "192.0.2.1")
    assert sorted(hooks(provider, "get-txt", f"_fairway-eu.{NAME}")) == ["192.0.2.1", "beat=2"]
    assert ('"beat=2"', 60) in hooks.served(provider)
    with pytest.raises(Failure, match=r"no zone for app\.other\.test"):
        hooks(provider, "set", "app.other.test.", "192.0.2.1")


def test_hetzner_names_the_apex_by_an_at_sign(hooks: Hooks) -> None:
    hooks("hetzner", "set", "example.test.", "192.0.2.1")
    assert list(hooks.hetzner.rrsets) == [("@", "A")]


def test_cloudflare_keeps_a_name_proxied_and_never_empty(hooks: Hooks) -> None:
    hooks.cloudflare.add(name=NAME[:-1], type="A", content="192.0.2.9", ttl=1, proxied=True)
    for _ in range(2):
        hooks("cloudflare", "set", NAME, "192.0.2.1", "192.0.2.2")
    assert [(each["proxied"], each["ttl"]) for each in hooks.cloudflare.records.values()] == [(True, 1)] * 2
    assert len(hooks.writes) == 1
    hooks("cloudflare", "set", NAME, "192.0.2.3")
    assert hooks.cloudflare.fewest == 1
    hooks("cloudflare", "set", NAME, "2001:db8::1")
    assert (hooks.cloudflare.fewest, hooks.served("cloudflare")) == (1, [("2001:db8::1", 1)])


@pytest.mark.parametrize(("address", "index"), [("198.51.100.55", 54), ("2001:db8:1::10", 60)])
def test_hetzner_assigns_a_floating_ip(hooks: Hooks, address: str, index: int) -> None:
    for _ in range(2):
        hooks("hetzner", "assign", address, "host-1")
    assert (hooks.hetzner.floating_ips[index]["server"], len(hooks.writes)) == (7, 1)
    hooks("hetzner", "assign", address, "host-2", FAIRWAY_HOST_ADDRESS="10.0.0.3")
    assert hooks.hetzner.floating_ips[index]["server"] == 8


def test_hetzner_is_asked_only_a_few_times_about_a_slow_change(hooks: Hooks, monkeypatch: pytest.MonkeyPatch) -> None:
    pauses_s: list[float] = []

    def sleep(seconds: float) -> None:
        pauses_s.append(seconds)
        hooks.hetzner.outcome = {"status": "success" if sum(pauses_s) >= 20 else "running"}

    monkeypatch.setattr(hetzner, "POLL_S", 1.0)
    monkeypatch.setattr(hetzner, "time", SimpleNamespace(sleep=sleep))
    hooks("hetzner", "set-txt", NAME, "beat=1")
    assert 20 <= sum(pauses_s) < 30 and len(pauses_s) <= 6  # a project has 3,600 requests an hour


def test_hetzner_reports_what_went_wrong(hooks: Hooks) -> None:
    with pytest.raises(Failure, match="no server is named host-9"):
        hooks("hetzner", "assign", "198.51.100.1", "host-9", FAIRWAY_HOST_ADDRESS="10.0.0.9")
    with pytest.raises(Failure, match="has no Floating IP"):
        hooks("hetzner", "assign", "203.0.113.1", "host-1")
    hooks.hetzner.outcome = {"status": "error", "error": {"message": "server is locked"}}
    with pytest.raises(Failure, match="failed: server is locked"):
        hooks("hetzner", "assign", "198.51.100.1", "host-1")


def test_a_token_that_the_server_repeats_is_not_shown(hooks: Hooks) -> None:
    with pytest.raises(HookFailed, match=r"answers 401: cannot authenticate Bearer HCLOUD_TOKEN$"):
        trio.run(run_hook, "hetzner", ["set", NAME, "192.0.2.1"], {**hooks.variables, "HCLOUD_TOKEN": "hunter2"}, 60)


@pytest.mark.parametrize("provider", [hetzner, cloudflare], ids=["hetzner", "cloudflare"])
def test_a_challenge_leaves_the_other_records_of_its_name_alone(hooks: Hooks, provider: ModuleType) -> None:
    name, kind, hook = (
        "_acme-challenge.example.test",
        provider.__name__.rpartition(".")[2],
        provider.Hook(hooks.variables),
    )
    hooks(kind, "set-txt", name, "other", FAIRWAY_TTL="900")
    for _ in range(2):
        hook.add_text(name, "proof", 60)
        assert sorted(hook.texts(name)) == ["other", "proof"]
    for _ in range(2):
        hook.remove_text(name, "proof")
        assert hooks.served(kind) == [('"other"', 900)]
