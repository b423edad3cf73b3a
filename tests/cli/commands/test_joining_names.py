"""`host add --name` either takes effect or fails."""

from __future__ import annotations

import pytest

from cli.commands.host_names import require_name_applies
from connection.failure import CommandFailed
from proto.objects_pb2 import Node

NODES = [Node(meta={"id": "abc1", "name": "debian"}), Node(meta={"id": "xyz2", "name": "web"})]


@pytest.mark.parametrize(
    ("name", "node_id", "replaced", "problem"),
    [
        ("", "xyz2", "", ""),
        ("", "", "web", ""),
        ("db", "", "", ""),
        ("web", "xyz2", "", ""),
        ("web", "", "web", ""),
        ("web", "", "xyz", ""),
        ("db", "xyz2", "", "already in the cluster as web"),
        ("db", "", "web", "takes its name"),
        ("debian", "", "xyz", "takes its name"),
    ],
)
def test_a_name_that_would_be_ignored_is_refused(name: str, node_id: str, replaced: str, problem: str) -> None:
    if problem:
        with pytest.raises(CommandFailed, match=problem):
            require_name_applies("add", name, NODES, node_id, replaced)
    else:
        require_name_applies("add", name, NODES, node_id, replaced)
