"""A task may stop when the hosts that know its endpoint have let go of it, and it waits for no others."""

from __future__ import annotations

import pytest

from daemon.leader.distribution import confirmations
from daemon.state.draft import Draft
from daemon.workloads.commands.services import plan_scale
from proto import objects_pb2 as objects
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel, app_spec
from tests.daemon.leader.distribution.fleet import Fleet, Host, ReleasedHost, change, in_fleet, model_of, on
from tests.daemon.plans import transaction_of


def two_apps(*, level: int = 7) -> ClusterModel:
    """host-2 has a task of both apps; host-3 one of shop, and host-4 one of blog."""
    model = model_of(4, labelled=True, level=level)
    model.deploy(app_spec("shop", db=on(2), web=on(3)))
    model.deploy(app_spec("blog", cache=on(2), pages=on(4)))
    model.settle()
    return model


async def stop(fleet: Fleet, name: str) -> objects.Task:
    model = fleet.model
    (task,) = model.alive(name)
    model.apply(transaction_of(plan_scale, Draft(model.store, 0, str), model.service(name), 0))
    model.plan()
    await fleet.rest()
    return task


@pytest.mark.parametrize("slow", ["host-1", "host-2", "host-3"], ids=["voter", "its own host", "neighbour"])
def test_a_task_waits_for_each_host_that_knows_it(slow: str) -> None:
    async def body(fleet: Fleet) -> None:
        fleet[slow].slow = True
        task = await stop(fleet, "db")
        assert not fleet["host-2"].may_stop(task)
        fleet[slow].catch_up()
        await fleet.rest()
        assert fleet["host-2"].may_stop(task)

    in_fleet(two_apps(), body)


def test_a_host_that_holds_up_one_task_does_not_hold_up_the_task_beside_it() -> None:
    async def body(fleet: Fleet) -> None:
        fleet["host-4"].session.cancel()
        held, free = await stop(fleet, "cache"), await stop(fleet, "db")
        assert (fleet["host-2"].may_stop(held), fleet["host-2"].may_stop(free)) == (False, True)
        change(fleet.model, objects.Node, "node-host-4", state=objects.NODE_STATE_DOWN)
        await fleet.rest()
        assert fleet["host-2"].may_stop(held)

    in_fleet(two_apps(), body)


def test_a_host_counts_until_it_has_dropped_a_service_that_it_needs_no_more() -> None:
    async def body(fleet: Fleet) -> None:
        await stop(fleet, "web")
        fleet["host-3"].slow = True
        fleet.model.settle()
        await fleet.rest()
        task = await stop(fleet, "db")
        assert not fleet["host-3"].endpoints and task.meta.id in fleet["host-3"].balanced
        assert not fleet["host-2"].may_stop(task)
        fleet["host-3"].catch_up()
        await fleet.rest()
        assert fleet["host-2"].may_stop(task)

    in_fleet(two_apps(), body)


def test_a_new_leader_waits_for_every_host_until_it_has_heard_it_once() -> None:
    async def body(fleet: Fleet) -> None:
        await fleet.elect(absent=(fleet["host-4"],))
        task = await stop(fleet, "db")
        assert not fleet["host-2"].may_stop(task)
        fleet.connect("node-host-4")
        await fleet.rest()
        assert fleet["host-2"].may_stop(task)

    in_fleet(two_apps(), body)


def test_a_host_that_was_down_is_waited_for_again() -> None:
    async def body(fleet: Fleet) -> None:
        fleet["host-1"].slow = True
        change(fleet.model, objects.Node, "node-host-1", state=objects.NODE_STATE_DOWN)
        task = await stop(fleet, "db")
        assert fleet["host-2"].may_stop(task)
        change(fleet.model, objects.Node, "node-host-1", state=objects.NODE_STATE_READY)
        assert not fleet["host-2"].may_stop(await stop(fleet, "cache"))

    in_fleet(two_apps(), body)


def test_what_a_host_never_confirms_stays_bounded_and_is_still_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(confirmations, "WAITS_OF_HOST_MAX", 3)
    tracked = confirmations.Confirmations(0)
    tracked.set_up("host")
    for revision in range(1, 100):
        tracked.advance(revision)
        tracked.expect([f"service-{tracked.revision}"], ["host"])
        assert len(tracked._open) <= 3
    assert tracked.settled("service-1") == 0
    tracked.confirm("host", 1000)  # of before a restore
    assert not tracked.is_clean()
    tracked.confirm("host", 99)
    assert tracked.is_clean()


def test_common_changes_are_settled_when_the_last_host_has_applied_them() -> None:
    """Encryption and certificates wait for this."""

    async def body(fleet: Fleet) -> None:
        fleet["host-4"].slow = True
        fleet.model.apply(TransactionBuilder().put(objects.Policy(meta=objects.Meta(id="policy"))))
        revision = fleet.model.store.revision
        await fleet.rest()
        behind = [node_id for node_id, at in fleet.sessions.network_revisions().items() if at < revision]
        assert fleet.sessions.cluster_network_revision() < revision and behind == ["node-host-4"]
        fleet["host-4"].catch_up()
        await fleet.rest()
        assert fleet.sessions.cluster_network_revision() == revision

    in_fleet(two_apps(), body)


def test_a_change_is_not_settled_by_later_ones_of_the_same_batch() -> None:
    async def body(fleet: Fleet) -> None:
        fleet["host-4"].slow = True
        before = fleet.model.store.revision
        for name in ("first", "second"):
            fleet.model.apply(TransactionBuilder().put(objects.Policy(meta=objects.Meta(id=name, name=name))))
        await fleet.rest()
        assert fleet.sessions.cluster_network_revision() == before
        assert fleet.sessions.network_revisions()["node-host-4"] == before

    in_fleet(two_apps(), body)


def test_a_key_of_a_host_is_confirmed_while_keys_change() -> None:
    async def body(fleet: Fleet) -> None:
        change(fleet.model, objects.Cluster, "cluster", encryption=objects.EncryptionState(receiving=[0, 1]))
        await fleet.rest()
        fleet["host-4"].slow = True
        keys = objects.NodeNetwork(keys=[objects.WireGuardKey(epoch=1, public_key=bytes(32))])
        change(fleet.model, objects.Node, "node-host-2", network=keys)
        await fleet.rest()
        assert fleet.sessions.cluster_network_revision() < fleet.model.store.revision

    in_fleet(two_apps(), body)


@pytest.mark.parametrize("kind", [Host, ReleasedHost])
def test_below_the_feature_level_every_host_knows_every_endpoint_and_is_waited_for(kind: type[Host]) -> None:
    async def body(fleet: Fleet) -> None:
        await fleet.elect()
        assert [len(host.balanced) for host in fleet.hosts.values()] == [4] * 4
        fleet["host-4"].slow = True
        task = await stop(fleet, "db")
        assert not fleet["host-2"].may_stop(task)
        fleet["host-4"].catch_up()
        await fleet.rest()
        assert fleet["host-2"].may_stop(task)

    in_fleet(two_apps(level=6), body, kind)
