"""Basic authentication with the hashes that people bring, on a real Envoy and a real password checker."""

from __future__ import annotations

import base64
import json
import os
import select
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import bcrypt
import pytest

from net.processes import start_time
from net.proxy.passwords.checker import CLIENT_WAITING_MAX
from net.proxy.proxy import Proxy
from tests.proxy.lone import SECONDS_MAX
from tests.proxy.passwords import HASHES, PASSWORD

pytestmark = pytest.mark.root
GUARDED = {"auth": {"basic": "users"}}


def login(user: str, password: str = PASSWORD) -> dict[str, str]:
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def hashed(password: str, cost: int = 4) -> str:
    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(cost)).decode()


def checker_of(lone) -> int:
    return json.loads((lone.settings.folder / "checker").read_text())[1][-1][0]


def test_each_hash_takes_its_password_and_nothing_else(lone):
    lines = [f"{user}:{each} " for user, each in HASHES.items()] + [f"zoë:{HASHES['apr1']}:from sales", "plain:a b"]
    lone.serve(GUARDED, secrets={"users": "\ufeff# staff\r\n" + "\r\n".join(lines)})
    for user, each in HASHES.items():
        seen = lone.get("/", headers=login(user) | {"X-Forwarded-User": "root"})["headers"]
        assert (seen["x-forwarded-user"], seen["authorization"]) == (user, login(user)["Authorization"])
        assert lone.get("/", headers=login(user, each)).status == 401, user
    assert [lone.get("/", headers=each).status for each in (login("zoë"), login("plain", "a b"))] == [200, 200]
    odd = ("", "Basic", "Basic !", "Basic YQ==", "Bearer a", "Basic " + "QUFB" * 10_000)
    wrong = [{}, login("nobody"), login("2y", ""), login("apr1", f"{PASSWORD}\0"), login("", "")]
    for headers in (*wrong, *({"Authorization": each} for each in odd)):
        reply = lone.get("/", headers=headers)
        assert reply.status == 401 and reply.headers["www-authenticate"].startswith('Basic realm="Login"')
    assert lone.get("/", "HEAD", login("2y")).status == 200
    assert lone.get("/", "POST", login("2y"), b"x" * 2_000_000)["body_bytes"] == 2_000_000
    assert "x-file" not in lone.get("/", headers=login("2y"))["headers"]
    assert not any(each in lone.log() for each in (PASSWORD, *HASHES.values()))


def test_a_changed_file_counts_at_once_and_files_do_not_mix(lone):
    routes = [GUARDED, {"path": "/other", "auth": {"basic": "others"}}]
    lone.serve(*routes, secrets={"users": f"ann:{hashed('old')}", "others": f"ann:{hashed('other')}"})
    assert [lone.get("/", headers=login("ann", each)).status for each in ("old", "new", "other")] == [200, 401, 401]
    for path in lone.settings.folder.glob("users-*"):
        assert lone.get("/other", headers=login("ann", "old") | {"X-File": path.name}).status == 401
    lone.serve(GUARDED, secrets={"users": f"ann:{hashed('new')}"})
    assert [lone.get("/", headers=login("ann", each)).status for each in ("old", "new")] == [401, 200]
    assert len(list(lone.settings.folder.glob("users-*"))) == 1


def test_the_checker_outlives_the_daemon_closes_when_it_dies_and_ends_when_unused(lone):
    users = {"users": f"ann:{hashed(PASSWORD)}"}
    lone.serve(GUARDED, secrets=users)
    first = checker_of(lone)
    status = Path(f"/proc/{first}/status").read_text()
    assert f"Uid:\t{lone.settings.user_id}\t" in status and "CapEff:\t0000000000000000" in status
    lone.proxy = Proxy(lone.settings)  # of the next daemon
    lone.serve(GUARDED, secrets=users)
    assert checker_of(lone) == first and os.getsid(first) != os.getsid(0)
    with os.fdopen(os.pidfd_open(first), "rb", 0) as ended:
        os.kill(first, signal.SIGKILL)
        assert select.select([ended], [], [], SECONDS_MAX)[0]
    assert lone.get("/", headers=login("ann")).status == 503
    assert lone.proxy.passwords.is_missing()
    lone.serve(GUARDED, secrets=users)
    assert lone.get("/", headers=login("ann")).status == 200
    lone.serve(GUARDED, secrets={"users": "ann:plain"})
    assert not (lone.settings.folder / "passwords").exists() and not list(lone.settings.folder.glob("users-*"))


@pytest.mark.release
def test_wrong_passwords_do_not_hold_up_others(lone):
    secrets = {"users": f"ann:{hashed(PASSWORD, 11)}", "others": f"bob:{hashed(PASSWORD)}"}
    lone.serve(GUARDED, {"path": "/other", "auth": {"basic": "others"}}, secrets=secrets)
    with ThreadPoolExecutor(2 * CLIENT_WAITING_MAX) as pool:
        guesses = [
            pool.submit(lone.get, "/", headers=login("ann", str(each)), source="192.0.2.66")
            for each in range(2 * CLIENT_WAITING_MAX)
        ]
        guesses[0].result()
        assert lone.get("/other", headers=login("bob"), source="192.0.2.66").status == 200
        assert lone.get("/", headers=login("ann"), source="192.0.2.7").status == 200
        assert sum(not each.done() for each in guesses) > CLIENT_WAITING_MAX // 2
    assert {each.result().status for each in guesses} == {401, 429}


@pytest.mark.release
def test_a_new_build_takes_over_without_a_failed_request(lone):
    users = {"users": f"ann:{hashed(PASSWORD)}"}
    lone.serve(GUARDED, secrets=users)
    first, statuses = checker_of(lone), set()
    lone.proxy.passwords._build += " next"
    with ThreadPoolExecutor(1) as pool:
        upgrade = pool.submit(lone.serve, GUARDED, secrets=users)
        while not upgrade.done() or start_time(first):
            statuses.add(lone.get("/", headers=login("ann")).status)
    assert statuses == {200} and checker_of(lone) != first
