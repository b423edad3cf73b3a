"""A host leaves its cluster, or is removed, only if the others can go on."""

from __future__ import annotations

import pytest

from proto import objects_pb2 as objects
from tests.simulated.world.cluster import Cluster


@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
def test_a_voter_that_the_majority_needs_stays(cluster: Cluster, leads: bool) -> None:
    leader = cluster.leader()
    down, follower = (each for each in cluster.hosts if each is not leader)
    going, staying = (leader, follower) if leads else (follower, leader)
    down.cut_power()
    cluster.wait(lambda: cluster.node(down).state == objects.NODE_STATE_DOWN, "a voter is down")
    for host, command in ((going, ["leave"]), (staying, ["node", "rm", going.name])):
        said = cluster.fairway(*command, "--force", host=host, ok=False).stderr
        assert f"lose its majority without {going.name}, because of {down.name}" in said
    cluster.fairway("node", "rm", down.name, host=staying)
    assert going.wires.run_cli("leave", "--force").returncode == 0
    assert len(cluster.json("node", "ls", host=staying)) == 1


def test_two_voters_that_leave_at_once_leave_a_leader_behind(cluster: Cluster) -> None:
    leader = cluster.leader()
    followers = [each for each in cluster.hosts if each is not leader]
    commands = [each.wires.start_cli("leave", "--force") for each in followers]
    cluster.wait(lambda: all(each.done for each in commands), "both commands end", 60)
    assert len(cluster.json("node", "ls", host=leader)) == 1
