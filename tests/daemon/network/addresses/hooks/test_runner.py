"""Running a user's program as a hook, and what an address may say of one."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
import trio

from daemon.network.addresses.hooks.runner import HookFailed, run_hook
from proto.cluster_address_pb2 import ClusterAddress
from spec.cluster_address import ADDRESS
from spec.problems import Diagnostics, KeyPath


def script(folder: Path, text: str, mode: int = 0o755) -> str:
    (path := folder / "hook").write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(mode)
    return str(path)


def test_it_gets_its_arguments_and_only_its_own_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", "of the daemon")
    hook = script(tmp_path, 'echo "$@" "$TOKEN$NOTIFY_SOCKET"')
    assert trio.run(run_hook, hook, ["get-txt", "a.test."], {"TOKEN": "t"}, 60) == "get-txt a.test. t\n"


@pytest.mark.parametrize(
    ("mode", "reason"),
    [(0o755, "`set` returned exit status 3$"), (0o644, "Permission denied"), (0o757, "users other than root can")],
)
def test_a_failure_shows_nothing_that_it_printed(tmp_path: Path, mode: int, reason: str) -> None:
    with pytest.raises(HookFailed, match=f"^{reason}"):
        trio.run(run_hook, script(tmp_path, "echo secret; echo secret >&2; exit 3", mode), ["set"], {}, 60)


def test_a_cancelled_hook_ends_with_its_children(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    hook = script(tmp_path, f"sleep 600 >{tmp_path}/pipe & wait")

    async def cancel_it() -> bytes:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_hook, hook, ["set"], {}, 600)
            pipe = await trio.open_file(tmp_path / "pipe", "rb")
            nursery.cancel_scope.cancel()
        async with pipe:
            return await pipe.read()  # ends with the last writer

    assert trio.run(cancel_it) == b""
    with pytest.raises(HookFailed, match=r"took more than 0\.01 s"):
        trio.run(run_hook, script(tmp_path, "sleep 600"), ["set"], {}, 0.01)


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        ({}, "needs either --ip or --dns"),
        ({"dns": "a.test"}, "needs --hook"),
        ({"dns": "192.0.2.1", "hook": "/h"}, "is not a DNS name"),
        ({"dns": "bücher.test", "hook": "/h"}, "Punycode"),
        ({"ip": "192.0.2.1/24"}, "is not an IP address"),
        ({"ip": "192.0.2.1", "ttl": "30s"}, "needs --dns"),
        ({"ip": "192.0.2.1", "constraint": ["zone=a"]}, "is not a constraint"),
        ({"ip": "192.0.2.1", "hook": "hook.sh"}, "neither an absolute path"),
        ({"ip": "192.0.2.1", "hook": "cloudflare"}, "cannot assign"),
        ({"ip": "192.0.2.1", "hook": "hetzner"}, "needs HCLOUD_TOKEN"),
        ({"ip": "192.0.2.1", "hook": "hetzner", "env": ["HCLOUD_TOKEN=hunter2", "HCLOUD_URL=x"]}, "HCLOUD_URL is not"),
        ({"ip": "192.0.2.1", "hook": "hetzner", "env": "hunter2"}, "line 1 is not NAME=VALUE"),
    ],
)
def test_bad_options_are_refused(given: dict[str, object], problem: str) -> None:
    made, findings = ClusterAddress(), Diagnostics()
    ADDRESS.read({"name": "front", **given}, made, KeyPath(findings))
    said = "; ".join(map(str, findings.problems or ADDRESS.problems(made)))
    assert problem in said
    assert "hunter2" not in said
