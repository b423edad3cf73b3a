"""Logins and pipelines through the command line, with an identity provider in memory."""

from __future__ import annotations

import itertools
import json
from copy import deepcopy
from pathlib import Path

import pytest

from connection.failure import EXIT_TIMED_OUT, EXIT_UNREACHABLE
from daemon.access.revocations import plan_restore_revocations, revocation_key
from daemon.state.draft import Draft
from proto.accounts_pb2 import Account, Revocation
from proto.audit_pb2 import AuditRecord
from proto.formats import tickets
from proto.formats.envelopes import public_key_of
from raft.store import Store
from tests.daemon.plans import run_plan
from tests.oidc.fake_provider import CLIENT, ISSUER, FakeProvider
from tests.simulated.world.cluster import Cluster

APP = "name: {}\nservices: {{web: {{image: 'static-web:1'}}}}"
PUSH = {
    "repository": "acme/shop",
    "ref": "refs/heads/main",
    "event_name": "push",
    "environment": "prod",
    "run_id": "77",
}


class Site:
    """A cluster with the provider corp, whose group devs may view. Certificates last five minutes."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.provider = cluster, FakeProvider()
        cluster.links.web.servers[ISSUER] = self.provider
        self.link = self.add_corp()

    def add_corp(self) -> str:
        link = self.admin(f"provider create corp --issuer {ISSUER} --client-id {CLIENT} --valid 5m -q").strip()
        self.admin("rule create devs --provider corp --group devs --role viewer")
        return link

    def admin(self, line: str, **options) -> str:
        done = self.cluster.fairway("auth", *line.split(), **options)
        return done.stdout + done.stderr

    def log_in(self, name="work", ok=True):
        return self.cluster.fairway("auth", "login", self.link, "--name", name, ok=ok)

    def run(self, line: str, name="work", ok=True):
        return self.cluster.fairway(*line.split(), "--context", name, ok=ok)

    def refused(self, line="ls", name="work") -> str:
        done = self.run(line, name, ok=False)
        assert done.returncode != 0
        return done.stderr

    def later(self, minutes: float) -> None:
        for host in self.cluster.hosts:
            host.jump_clock(minutes * 60)

    def job_token(self, audience: str, **claims) -> str:
        now_unix_s = self.cluster.hosts[0].clock.unix_ns() / 1e9
        return self.provider.token(
            now_unix_s, **{"aud": audience, "sub": "repo:acme/shop:environment:prod"} | PUSH | claims
        )


@pytest.fixture
def site(make_cluster) -> Site:
    return Site(make_cluster(hosts=1))


def test_polling_keeps_the_interval_and_slows_down(site: Site) -> None:
    site.provider.errors = ["authorization_pending", "slow_down", "temporarily_unavailable", "authorization_pending"]
    done = site.log_in()
    assert f"Open {ISSUER}/go\nand enter the code ABCD" in done.stderr
    assert "You are login/anna@corp: viewer" in done.stdout
    times = site.provider.times("device_authorization") + site.provider.times("token")
    assert [round(after - before) for before, after in itertools.pairwise(times)] == [5, 5, 10, 20, 10]
    assert "lacks the right 'admin'" in site.refused("auth provider ls")
    site.cluster.sleep(1)
    assert [
        each.action
        for each in site.cluster.store.table(AuditRecord)
        if each.origin == site.cluster.hosts[0].address and each.outcome == each.OUTCOME_ALLOWED
    ] == ["login"]


def test_a_login_that_is_denied_or_not_confirmed_stores_nothing(site: Site) -> None:
    for error, words in (("access_denied", "was denied"), ("expired_token", "code expired")):
        site.provider.errors = [error]
        assert words in site.log_in(ok=False).stderr
    site.provider.device["expires_in"], site.provider.errors = 12, ["authorization_pending"] * 3
    assert site.log_in(ok=False).returncode == EXIT_TIMED_OUT
    site.provider.person["groups"] = "guests"
    assert "your groups are 'guests'" in site.log_in(ok=False).stderr
    assert not site.cluster.store.table(Account)
    assert site.cluster.json("context", "ls") == []


@pytest.mark.parametrize("left_out", ["", "id_token", "refresh_token"])
def test_a_refresh_follows_the_groups(site: Site, left_out: str) -> None:
    site.admin("rule create ops --provider corp --group ops --role deployer --tenant default")
    site.provider.only_in_userinfo = {"groups": site.provider.person.pop("groups")}
    site.log_in()
    site.admin("grant anna@corp --role developer --tenant default --app blog")
    site.provider.left_out = {left_out}
    site.provider.only_in_userinfo["groups"] = ["ops"]
    for minutes in (3, 3 * 24 * 60):
        site.later(minutes)
        grants = json.loads(site.run("auth whoami -o json").stdout)["grants"]
        assert [each["role"] for each in grants] == ["developer", "deployer"]
    site.provider.only_in_userinfo["groups"] = []
    site.later(3)
    assert "no rule of provider corp gives you access" in site.refused()


def test_a_provider_that_is_down_or_has_ended_the_session(site: Site) -> None:
    site.log_in()
    site.provider.down = "silent"
    site.later(3)
    assert "was not refreshed" in site.run("ls").stderr
    assert not site.run("ls -q").stderr
    site.later(3)
    assert site.run("ls", ok=False).returncode == EXIT_UNREACHABLE
    site.provider.down = ""
    site.run("ls")
    site.provider.refresh_tokens.clear()
    site.later(6)
    assert "Log in again with `fairway auth login --context work`" in site.refused()
    site.run("auth login")
    site.run("auth logout")
    assert not site.provider.refresh_tokens
    assert site.cluster.json("context", "ls") == []


def test_an_account_belongs_to_a_subject_and_a_revocation_lasts(site: Site) -> None:
    site.log_in()
    site.provider.person["sub"] = "2"
    assert "login/anna-2@corp" in site.log_in("other").stdout
    site.admin("revoke anna@corp")
    site.provider.person |= {"sub": "1", "preferred_username": "admin"}
    assert "revoked" in site.refused()
    assert "login/anna@corp was revoked" in site.log_in(ok=False).stderr
    assert "anna-2@corp lost" in site.admin("provider rm corp")
    assert "no account" in site.refused(name="other")
    assert "provider was removed" in site.log_in(ok=False).stderr
    site.link = site.add_corp()
    assert "login/anna@corp was revoked" in site.log_in(ok=False).stderr
    site.admin("rm anna@corp")
    assert "login/admin@corp" in site.log_in().stdout


def test_the_session_on_a_lost_laptop_stays_dead_after_a_new_login(site: Site) -> None:
    site.log_in("lost")
    site.admin("rm anna@corp")
    site.log_in("new")
    site.later(6)
    assert "was removed" in site.refused(name="lost")
    site.run("ls", "new")
    site.admin("rule rm devs")
    assert "no rule of provider corp" in site.refused(name="new")
    kept = b"".join(path.read_bytes() for path in (site.cluster.folder / "config").rglob("*") if path.is_file())
    assert not any(token.encode() in kept for token in site.provider.refresh_tokens)


def test_a_person_who_was_revoked_after_a_backup_stays_out_after_the_restore(
    site: Site, tmp_path: Path, passphrase: str
) -> None:
    cluster, backup = site.cluster, (str(tmp_path / "backup"), "--passphrase-file", passphrase)
    old, worker = cluster.hosts[0], cluster.add_host(worker=True)
    cluster.fairway("backup", "create", *backup)
    site.log_in()
    site.admin("rotate-key")
    site.admin("revoke anna@corp")
    cluster.sleep(1)
    (changed,), key = (
        map(deepcopy, cluster.store.table(Revocation)),
        revocation_key(cluster.store, old.daemon.parts.identity),
    )
    changed.banned.subject = "somebody else"
    assert run_plan(plan_restore_revocations, Draft(Store(), 1, str), [changed], False, key)[0] == []
    old.cut_power()
    worker.kill_daemon()
    worker.start_daemon()
    fresh = cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", *backup, "--yes", "--address", fresh.address, host=fresh)
    cluster.wait_leader()
    token = cluster.fairway("token", "create", "--role", "worker", "-q", host=fresh).stdout.strip()
    cluster.fairway("join", fresh.address, "--token", token, host=worker)
    cluster.poll(lambda: fresh.daemon.parts.voter.store.table(Revocation), "the revocation is back", 3, every_s=0.1)
    refused = cluster.fairway("auth", "login", site.link, "--address", fresh.address, host=fresh, ok=False)
    assert "login/anna@corp was revoked" in refused.stderr


@pytest.mark.parametrize("stolen", ["", "--stolen"])
def test_a_login_outlasts_new_rules_and_a_rotation_of_the_ca_and_the_key(site: Site, stolen: str) -> None:
    site.provider.secret = "sesame"
    site.admin("provider update corp --client-secret-file - --valid 24h", stdin="sesame")
    site.log_in()
    site.admin("rule rm devs")
    site.admin("rule create again --provider corp --group devs --role viewer")
    site.run("ls")
    route_ca = site.cluster.fairway("route", "ca").stdout
    site.admin(f"rotate-ca {stolen}")
    site.admin("rotate-key")
    assert site.run("auth whoami -q").stdout == "login/anna@corp\n"
    site.log_in("with-the-old-link")
    assert (site.cluster.fairway("route", "ca").stdout != route_ca) == bool(stolen)
    site.cluster.fairway("route", "rotate-ca", "--now")


def test_a_login_never_replaces_other_credentials(site: Site) -> None:
    site.log_in()
    invitation = site.admin("invite bob --role viewer -q").strip()
    site.admin(f"accept {invitation} --name bob")
    assert "holds other credentials" in site.log_in("bob", ok=False).stderr
    assert "is not a login" in site.refused("auth logout", "bob")
    site.cluster.fairway(
        "context", "import", "-", "--name", "work", stdin=site.cluster.fairway("context", "export", "bob").stdout
    )
    site.later(6)
    assert site.run("auth whoami -q").stdout == "user/bob\n"


def test_a_host_without_the_key_of_the_link_learns_nothing(site: Site) -> None:
    link = tickets.decode(tickets.LOGIN, site.link)
    link.oidc.public_key = public_key_of(b"of another cluster")
    site.link = tickets.encode(tickets.LOGIN, link)
    assert site.log_in(ok=False).returncode != 0
    assert not site.provider.times("device_authorization")


def test_the_client_secret_can_be_replaced_and_is_never_shown(site: Site) -> None:
    site.provider.secret = "sesame"
    assert "invalid_client" in site.log_in(ok=False).stderr
    shown = site.admin("provider update corp --client-secret-file - -o json", stdin="\ufeffsesame\r\n")
    assert (json.loads(shown)["link"], json.loads(shown)["valid_ms"]) == (site.link, 300_000)
    site.log_in()
    assert "sesame" not in shown + site.admin("provider show corp")
    assert "sesame" not in site.cluster.fairway("audit", "-o", "json").stdout
    fresh = site.admin("provider update corp --new-link -q").strip()
    assert "out of date" in site.log_in(ok=False).stderr
    site.link = fresh
    site.log_in()
    assert "--no-check" in site.admin("provider create typo --issuer https://typo.test --client-id a", ok=False)
    assert site.admin("provider ls -q") == "corp\n"


def test_a_login_outlasts_its_leader(cluster: Cluster) -> None:
    site, leader = Site(cluster), cluster.leader()
    site.provider.errors = ["authorization_pending"]
    login = cluster.start("auth", "login", site.link, host=cluster.followers()[0])
    cluster.wait(lambda: not site.provider.errors, "the first poll")
    cluster.simulation.later(4, leader.cut_power)
    assert "You are login/anna@corp" in login.result().stdout


def test_creating_a_rule_with_only_an_environment_warns(site: Site) -> None:
    site.admin(f"provider create ci --type github --issuer {ISSUER}")
    rule = "--provider ci --repository acme/shop --environment prod --role viewer"
    assert "whoever can push any branch" in site.admin(f"rule create wide {rule}")
    assert "any branch" not in site.admin(f"rule create main {rule} --branch main")


def test_a_pipeline_deploys_with_its_own_token(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = site.cluster
    cluster.load_image()
    shown = json.loads(site.admin(f"provider create ci --type github --issuer {ISSUER} -o json"))
    rule = "--provider ci --repository Acme/shop"
    site.admin(f"rule create main {rule} --branch main --role deployer --tenant default --app shop")
    site.admin(f"rule create any {rule} --branch ** --role viewer --tenant default")

    def job(*arguments: str, audience=shown["audience"], **claims):
        with monkeypatch.context() as patch:
            patch.setenv("FAIRWAY_LOGIN", shown["link"])
            patch.setenv("FAIRWAY_ID_TOKEN", site.job_token(audience, **claims))
            return cluster.deploy(APP.format("shop"), ok=False) if not arguments else cluster.fairway(*arguments)

    assert job().returncode == 0
    assert len(cluster.serving("shop/web")) == 1
    assert not (cluster.folder / "config").exists()
    assert "lacks the right 'deploy'" in job(ref="refs/heads/topic").stderr
    assert "may run code from a fork" in job(event_name="pull_request_target").stderr
    assert "this cluster expects" in job(audience="fairway:another").stderr
    job("auth", "login", "--name", "job")
    site.run("restart web", "job")
    assert sorted(each.meta.name for each in cluster.store.table(Account)) == [
        "acme-shop-prod-2@ci",
        "acme-shop-prod@ci",
    ]
    site.admin("rule rm main")
    assert "lacks the right 'deploy'" in site.refused("restart web", "job")
    site.admin("revoke acme-shop-prod@ci")
    assert "was revoked" in job(ref="refs/heads/topic").stderr
    cluster.sleep(1)
    logins = [each for each in cluster.store.table(AuditRecord) if each.action == "login"]
    assert ("pipeline/acme-shop-prod@ci", "ci acme/shop main prod 77") in {(each.actor, each.target) for each in logins}
    assert any("from a fork" in each.reason and each.actor == "anonymous" for each in logins)


def test_a_gitlab_job_gives_its_token_in_a_file(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shown = json.loads(site.admin(f"provider create lab --type gitlab --issuer {ISSUER} -o json"))
    site.admin("rule create tags --provider lab --repository acme/** --tag v* --role viewer")
    monkeypatch.setenv("FAIRWAY_LOGIN", shown["link"])
    assert f'aud: "{shown["audience"]}"' in site.admin("whoami", ok=False)
    claims = {"project_path": "acme/web/shop", "ref": "v1", "ref_type": "tag", "pipeline_source": "push"}
    token = site.job_token(shown["audience"], environment=None, **claims)
    monkeypatch.setenv("FAIRWAY_ID_TOKEN_FILE", token)
    assert token not in site.admin("whoami", ok=False)
    (tmp_path / "token").write_text(f"\ufeff{token}\r\n")
    monkeypatch.setenv("FAIRWAY_ID_TOKEN_FILE", str(tmp_path / "token"))
    assert site.admin("whoami -q") == "pipeline/acme-web-shop-v1@lab\n"
    for value, words in (("", "is empty"), (site.link, "is for people"), (shown["link"][:-9], "incomplete")):
        monkeypatch.setenv("FAIRWAY_LOGIN", value)
        assert words in site.admin("whoami", ok=False)


def test_the_ca_for_routes_is_switched_in_two_steps(make_cluster) -> None:
    cluster = make_cluster(hosts=1)
    first = cluster.fairway("route", "ca").stdout
    assert not cluster.json("route", "ca")["current"]["is_cluster_ca"]
    cluster.fairway("route", "rotate-ca", "--domain", "shop.test")
    both = cluster.fairway("route", "ca").stdout
    assert "a new CA for routes is prepared" in cluster.fairway("doctor", "-o", "json", ok=False).stdout
    assert cluster.json("route", "rotate-ca", "--finish")["current"]["domains"] == ["shop.test"]
    assert both == first + cluster.fairway("route", "ca").stdout
