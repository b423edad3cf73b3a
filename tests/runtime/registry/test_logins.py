"""Which host gets which login: redirects, token services that fail, and credential helpers."""

from __future__ import annotations

import base64
import contextlib
import json
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
import trio

from runtime.errors import AccessDenied, Unavailable
from runtime.registry import credential_helper, retry_plan
from runtime.registry.address import Endpoint
from runtime.registry.client import RegistryClient
from tests.registry_servers import say, serve

MANIFEST = b'{"layers": []}'


def basic(user: str, password: str) -> str:
    return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"


class Host:
    """A registry with its own token service. It notes every Authorization header that it gets."""

    def __init__(self) -> None:
        self.scheme = "Bearer"  # of its challenge; empty: it asks for nothing
        self.login = ""  # the header that it accepts; empty: anybody gets a token
        self.redirect = ""  # to this address and repository
        self.token_failures: list[tuple[int, str]] = []  # status and Retry-After; status 0 closes the connection
        self.seen: list[str] = []
        self.serial = ""  # part of its tokens; a change revokes them
        self.more_scopes = ""
        self.server = serve(self._answer)
        self.address = f"127.0.0.1:{self.server.server_port}"

    def endpoint(self, user: str = "", password: str = "", helper: Path | str = "") -> Endpoint:
        return Endpoint(self.address, True, "", user, password, str(helper))

    def _answer(self, handler: BaseHTTPRequestHandler) -> None:
        sent, place = handler.headers.get("Authorization", ""), urlsplit(handler.path)
        self.seen += [sent] if sent else []
        if place.path == "/token":
            self._token(handler, sent, "+".join(parse_qs(place.query).get("scope", [])))
            return
        scope = f"repository:{place.path.split('/')[2]}:pull{self.more_scopes}"
        token = f"Bearer {self.address}{self.serial}-{scope.replace(' ', '+')}"
        if self.scheme and sent != (self.login if self.scheme == "Basic" else token):
            scheme = "Basic" if sent and self.serial else self.scheme  # as Harbor answers a token that it refuses
            challenge = f'{scheme} realm="http://{self.address}/token",scope="{scope}"'
            say(handler, 401, {"WWW-Authenticate": challenge}, b"")
        elif self.redirect:
            say(handler, 307, {"Location": f"http://{self.redirect}/manifests/1"}, b"")
        else:
            say(handler, 200, {}, MANIFEST)

    def _token(self, handler: BaseHTTPRequestHandler, sent: str, scope: str) -> None:
        if self.token_failures:
            status, retry_after = self.token_failures.pop(0)
            if status:
                say(handler, status, {"Retry-After": retry_after}, b"")
        elif self.login and sent != self.login:
            say(handler, 401, {}, b"")
        else:
            say(handler, 200, {}, json.dumps({"token": f"{self.address}{self.serial}-{scope}"}).encode())


@contextlib.contextmanager
def served() -> Iterator[Host]:
    host = Host()
    try:
        yield host
    finally:
        host.server.shutdown()
        host.server.server_close()


@pytest.fixture
def first() -> Iterator[Host]:
    with served() as host:
        yield host


@pytest.fixture
def second(first: Host) -> Iterator[Host]:
    """The first redirects to it, under another name of the repository."""
    with served() as host:
        first.redirect = f"{host.address}/v2/renamed"
        yield host


def read(endpoint: Endpoint, *others: Endpoint, between: Callable[[], object] = lambda: None) -> None:
    """Reads a manifest twice with one client."""
    known = {each.name: each for each in others}

    async def main() -> None:
        async with RegistryClient.opened(endpoint, lambda name: known.get(name, Endpoint(name))) as client:
            assert (await client.manifest("app", "1")).data == MANIFEST
            between()
            assert (await client.manifest("app", "1")).data == MANIFEST

    trio.run(main)


@pytest.mark.parametrize("scheme", ["", "Basic", "Bearer"])
def test_a_host_that_is_redirected_to_gets_only_its_own_token(first: Host, second: Host, scheme: str) -> None:
    first.scheme, first.login = scheme, basic("ana", "one")
    read(first.endpoint("ana", "one"))
    assert second.seen == [f"Bearer {second.address}-repository:renamed:pull"] * 2
    assert not set(first.seen) & set(second.seen)


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
def test_a_host_that_is_redirected_to_gets_only_its_own_login(first: Host, second: Host, scheme: str) -> None:
    second.scheme, second.login = scheme, basic("bo", "two")
    with pytest.raises(AccessDenied, match=f"fairway registry login {second.address}"):
        read(first.endpoint("ana", "one"))
    with pytest.raises(AccessDenied):
        read(first.endpoint("ana", "one"), Endpoint(second.address, False, "", "bo", "two"))  # set up for HTTPS
    assert not second.seen
    read(first.endpoint("ana", "one"), second.endpoint("bo", "two"))
    assert basic("ana", "one") not in second.seen and second.login not in first.seen


def test_each_scope_of_a_challenge_is_asked_for(first: Host, second: Host) -> None:
    second.more_scopes = " repository:base:pull"
    read(first.endpoint())


def test_a_revoked_token_is_replaced_where_the_refusal_offers_no_new_one(first: Host) -> None:
    read(first.endpoint(), between=lambda: setattr(first, "serial", "2"))


def test_redirects_have_an_end(first: Host) -> None:
    first.redirect = f"{first.address}/v2/app"
    with pytest.raises(Unavailable, match="redirects a request more than 5 times"):
        read(first.endpoint())


def test_a_token_service_that_fails_is_asked_again(first: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry_plan, "WAIT_S_MIN", 0.001)
    first.token_failures = [(503, "0"), (0, ""), (429, "0"), (502, "")]
    read(first.endpoint())
    for failures in ([(503, "0")] * retry_plan.TRIES_MAX, [(503, "3600")]):
        first.token_failures = list(failures)
        with pytest.raises(Unavailable, match="gave no token: HTTP status 503"):
            read(first.endpoint())


def program(folder: Path, script: str) -> Path:
    (folder / "helper").write_text(f"#!/bin/sh\n{script}\n")
    (folder / "helper").chmod(0o755)
    return folder / "helper"


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
def test_a_credential_helper_is_asked_again_when_its_password_is_out_of_date(
    first: Host, tmp_path: Path, scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("HOME", raising=False)
    expected = f"get {first.address} {Path.home()}"
    helper = program(tmp_path, f'[ "$1 $(cat) $HOME" = "{expected}" ] && cat {tmp_path}/login')
    passwords = iter(("one", "two", "three", "four"))

    def rotate() -> None:
        password = next(passwords)
        first.scheme, first.login = scheme, basic("AWS", password)
        (tmp_path / "login").write_text(json.dumps({"Username": "AWS", "Secret": password}))

    for _ in range(2):
        rotate()
        read(first.endpoint(helper=helper), between=rotate)
    first.login = basic("AWS", "another")
    with pytest.raises(AccessDenied, match=r"does not let user AWS|does not accept the login that"):
        read(first.endpoint(helper=helper))


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("echo s3cret; echo s3cret >&2; exit 3", "ended with exit status 3"),
        ("echo s3cret", "printed no JSON"),
        ("""echo '{"Username": "a", "Secret": ["s3cret"]}'""", "printed no JSON"),
        ("yes s3cret", "printed more than 65536 bytes"),
        ("sleep 1000", "did not finish within"),
        ("", "cannot be run"),
    ],
)
def test_a_credential_helper_that_fails_is_named_without_its_output(
    first: Host, tmp_path: Path, script: str, words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if script.startswith("sleep"):
        monkeypatch.setattr(credential_helper, "RUN_S_MAX", 0.1)
    first.scheme, first.login = "Basic", basic("a", "b")
    helper = program(tmp_path, script) if script else tmp_path / "missing"
    with pytest.raises(AccessDenied, match=words) as refused:
        read(first.endpoint(helper=helper))
    assert f"{helper} get" in str(refused.value) and "s3cret" not in str(refused.value)
