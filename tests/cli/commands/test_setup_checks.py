"""`init HOST` and `host add` report success only for what the cluster has."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from cli.commands import setup_checks
from connection.failure import EXIT_TIMED_OUT, CommandFailed
from proto import control_pb2 as control
from proto import objects_pb2 as objects


def test_hosts_that_get_no_vote_are_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(setup_checks, "VOTES_MS_MAX", 0)
    nodes = [objects.Node(meta={"id": name, "name": name}, role="NODE_ROLE_VOTER", raft_port=7444) for name in "abc"]
    stub = SimpleNamespace(GetCluster=lambda _: control.GetClusterReply(nodes=nodes, voters=["a"]))
    with pytest.raises(CommandFailed, match=r"no vote yet for b and c; .* port 7444") as failed:
        setup_checks.wait_for_votes(SimpleNamespace(read=lambda _: stub))
    assert failed.value.exit_code == EXIT_TIMED_OUT


def test_only_options_that_differ_are_named() -> None:
    cluster = objects.Cluster(network={"host_pool": "10.112.0.0/13", "vip_pool": "10.120.0.0/16"})
    asked = control.InitialiseRequest(strict=True, network={"host_pool": "10.200.0.0/16", "vip_pool": "10.120.0.0/16"})
    strict, pool = setup_checks.cluster_differences(cluster, asked)
    assert "fairway strict" in strict and "keeps --address-pool 10.112.0.0/13" in pool
    for wanted, advice in (("10.112.0.0/14", []), ("10.96.0.0/11", [True])):
        found = setup_checks.cluster_differences(cluster, control.InitialiseRequest(network={"host_pool": wanted}))
        assert ["network grow" in each for each in found] == advice
    worker = objects.Node(meta={"name": "c", "labels": {"disk": "ssd"}}, role="NODE_ROLE_WORKER")
    (role,) = setup_checks.node_differences(worker, "voter", {"disk": "ssd"})
    assert "fairway host promote c" in role
