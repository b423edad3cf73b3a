"""`allow` and its kinds, `ls` and `rm`: what is asked and shown."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from connection.failure import EXIT_OK, EXIT_USAGE
from proto import control_pb2
from proto.permissions_pb2 import Permission, PermissionView
from tests.cli.control_server import ControlServer

Run = Callable[..., Any]


@pytest.mark.parametrize(
    ("words", "wanted"),
    [
        (["mount", "/srv", "--read-only"], Permission(kind=Permission.KIND_MOUNT, value="/srv", read_only=True)),
        (["device", "/dev/dri", "--app", "tv"], Permission(kind=Permission.KIND_DEVICE, value="/dev/dri", app="tv")),
        (["privileged", "ci/run"], Permission(kind=Permission.KIND_PRIVILEGED, app="ci", service="run")),
        (["host-network"], Permission(kind=Permission.KIND_HOST_NETWORK)),
        (["limit", "capability"], Permission(kind=Permission.KIND_CAPABILITY, limit=True)),
    ],
)
def test_what_is_allowed_is_taken_back_in_the_same_words(
    server: ControlServer, fairway: Run, words: list[str], wanted: Permission
) -> None:
    server.on("Allow", control_pb2.AllowReply(permission=wanted))
    server.on("Disallow", control_pb2.DisallowReply(removed=[PermissionView(permission=wanted, node="host-1")]))
    assert fairway("allow", *words, "--node", "host-1").code == EXIT_OK
    (asked,) = server.asked("Allow")
    assert (asked.permission, asked.node) == (wanted, "host-1")
    taken = fairway("allow", "rm", *words, "--node", "host-1")
    assert taken.code == EXIT_OK and "on host-1" in taken.out
    wanted.read_only = False
    assert server.asked("Disallow")[0].permission == wanted


def test_ls_tells_what_hosts_configurations_allow_apart(server: ControlServer, fairway: Run) -> None:
    permission = Permission(kind=Permission.KIND_MOUNT, value="/srv", actor="operator/anna")
    views = [PermissionView(permission=permission), PermissionView(permission=permission, node="a", configured=True)]
    server.on("ListPermissions", control_pb2.ListPermissionsReply(permissions=views))
    lines = fairway("allow", "ls").out.splitlines()
    assert lines[1].split("  ")[-1].strip() == "operator/anna"
    assert "its fairwayd.toml" in lines[2]


def test_rm_says_what_it_needs(fairway: Run) -> None:
    for words in (["mount"], ["limit"], ["limit", "mount"], ["sandwich"]):
        assert fairway("allow", "rm", *words).code == EXIT_USAGE
