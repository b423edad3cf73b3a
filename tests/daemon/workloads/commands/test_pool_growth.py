"""Which larger pools are taken, and which blocks hosts get from them."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest

from daemon.node.errors import Refused
from daemon.state.allocator import LeasePool
from daemon.state.draft import Draft
from daemon.workloads.commands.address_pools import plan_grow_pools
from proto import objects_pb2 as objects
from proto.address_pools_pb2 import GrowPoolsReply, GrowPoolsRequest
from proto.nodes_pb2 import HostRoute
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import run_plan


def model_with(level: int = 7, **settings: object) -> ClusterModel:
    model, cluster = ClusterModel(2), objects.Cluster()
    cluster.CopyFrom(next(iter(model.store.table(objects.Cluster))))
    cluster.feature_level = level
    cluster.network.MergeFrom(objects.NetworkSettings(**settings))
    model.apply(TransactionBuilder().update(cluster))
    return model


def grow(model: ClusterModel, route: str = "192.0.2.0/24", **request: object) -> GrowPoolsReply:
    reached = {node.meta.id: [HostRoute(cidr=route, device="vpn0")] for node in model.store.table(objects.Node)}
    reply, builder = run_plan(
        plan_grow_pools, Draft(model.store, 0, str), GrowPoolsRequest(**request), reached if route else {}
    )
    if len(builder):
        model.apply(builder)
    return reply


@pytest.mark.parametrize(
    ("request_", "problem"),
    [
        ({"host_pool": "10.112.0.0/14"}, "such as 10.112.0.0/12"),
        ({"host_pool": "10.0.0.0/11"}, "only grow to a network that contains it"),
        ({"host_pool": "10.112.0.0/11"}, "not an IPv4 network"),
        ({"host_pool": "fd00::/8"}, "not an IPv4 network"),
        ({"host_pool": "10.0.0.0/7"}, "public addresses"),
        ({"host_pool": "10.64.0.0/10"}, "10.70.0.0/16, a trusted source"),
        ({"vip_pool": "10.112.0.0/12"}, "would contain the host pool"),
        ({"host_pool": "10.96.0.0/11", "route": "10.100.0.0/16"}, r"host-1 and host-2 would be cut off .*\(vpn0\)"),
        ({"host_pool": "10.96.0.0/11", "route": ""}, "routes of host-1 and host-2 are not known"),
    ],
)
def test_what_is_refused(request_: dict, problem: str) -> None:
    with pytest.raises(Refused, match=problem):
        grow(model_with(trusted_cidrs=["10.70.0.0/16"]), **request_)


def test_no_pool_takes_the_address_of_a_host_also_by_force() -> None:
    model = model_with()
    model.change_node("host-2", address="10.100.0.5")
    with pytest.raises(Refused, match="an address of host host-2"):
        grow(model, host_pool="10.96.0.0/11", force=True)


def test_an_older_leader_would_give_out_blocks_of_the_vip_pool() -> None:
    with pytest.raises(Refused, match="feature level 7"):
        grow(model_with(level=6), host_pool="10.96.0.0/11")


@pytest.mark.parametrize(("route", "force"), [("10.0.0.0/8", False), ("10.100.0.0/16", True)])
def test_a_route_that_is_hidden_gets_a_warning_and_a_repeat_changes_nothing(route: str, force: bool) -> None:
    model = model_with()
    reply = grow(model, route, host_pool="10.96.0.0/11", force=force)
    assert reply.host_count_max == 7935 and route in reply.warnings[0]
    revision = model.store.revision
    assert not grow(model, route, host_pool="10.96.0.0/11").warnings and model.store.revision == revision


@pytest.mark.parametrize("vip_pool", ["10.120.0.0/16", "10.96.0.0/16", "10.96.0.16/28", "10.120.0.0/13", "10.8.0.0/16"])
def test_hosts_get_as_many_blocks_as_announced_and_none_with_a_vip(vip_pool: str) -> None:
    model = model_with(host_prefix_bits=17, vip_pool=vip_pool)
    model.apply(_without_blocks(model))
    count, leases = grow(model, host_pool="10.96.0.0/11").host_count_max, LeasePool(model.store)
    blocks = {leases.host_block(f"node-{number}")[1] for number in range(count)}
    assert len(blocks) == count and not any(IPv4Network(block).overlaps(IPv4Network(vip_pool)) for block in blocks)
    with pytest.raises(Refused, match=r"fairway network grow --address-pool 10\.64\.0\.0/10"):
        leases.host_block("one more")


def _without_blocks(model: ClusterModel) -> TransactionBuilder:
    builder = TransactionBuilder()
    for lease in model.store.table(objects.Lease).by("kind", objects.Lease.KIND_HOST_BLOCK):
        builder.delete(lease)
    return builder.put(objects.JoinToken(meta=objects.Meta(id="so that it is not empty")))
