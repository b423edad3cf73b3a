"""Which voters answer for the cluster without leading it, and when they ask a task's host."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import grpc
import pytest
import trio
import trio.testing

from daemon.agent.session.leader_search import Leader
from daemon.leader import context
from daemon.leader.context import CATCH_UP_S_MAX, SILENT_S_MAX, VoterContext
from daemon.node.errors import Refused
from proto import objects_pb2 as objects
from proto.host_pb2 import RaftMember
from raft.store import Store
from raft.transaction import TransactionBuilder

OTHER, SELF = Leader("other", "192.0.2.2", 7443), Leader("self", "192.0.2.1", 7443)


def apply(store: Store, revision: int) -> None:
    policy = objects.Policy(meta=objects.Meta(id=f"p{revision}", name=f"p{revision}"))
    store.apply(TransactionBuilder().put(policy).build(f"r{revision}", "test", 1), revision)


def leading(revision: int) -> RaftMember:
    return RaftMember(role="leader", quorum=True, applied_revision=revision)


def answers(
    monkeypatch: pytest.MonkeyPatch,
    *,
    leader: Leader | None = OTHER,
    voters: tuple[str, ...] = ("self", "other"),
    seen: Callable[[], RaftMember] = lambda: leading(2),
    catches_up: bool = True,
) -> tuple[bool, float]:
    """What a follower at revision 1 says, and after how many seconds; half a second later it stands at revision 2."""
    store = Store()
    apply(store, 1)

    async def ask(_request: Any) -> RaftMember:
        return seen()

    async def direct(awaitable: Any) -> Any:
        return await awaitable

    voter = VoterContext(
        config=cast(Any, None),
        identity=cast(Any, SimpleNamespace(node_id="self")),
        member=cast(Any, SimpleNamespace(store=store, status=lambda: SimpleNamespace(voters=voters))),
        leadership=cast(Any, SimpleNamespace(current=None)),
        peers=cast(Any, SimpleNamespace(host=lambda *_: SimpleNamespace(ReadRaft=ask))),
        leader=lambda: leader,
    )

    async def main() -> tuple[bool, float]:
        began_s = trio.current_time()
        async with trio.open_nursery() as nursery:

            async def catch_up() -> None:
                await trio.sleep(0.5)
                apply(store, 2)

            if catches_up:
                nursery.start_soon(catch_up)
            found = await voter.is_up_to_date()
            nursery.cancel_scope.cancel()
        return found, trio.current_time() - began_s

    monkeypatch.setattr(context, "call", direct)
    return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_a_follower_answers_once_it_has_what_the_leader_has(monkeypatch: pytest.MonkeyPatch) -> None:
    assert answers(monkeypatch) == (True, pytest.approx(0.5))
    assert answers(monkeypatch, seen=lambda: leading(1)) == (True, pytest.approx(0))


def test_the_leader_answers_where_a_follower_may_be_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    def silent() -> RaftMember:
        raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata())

    assert answers(monkeypatch, catches_up=False) == (False, pytest.approx(CATCH_UP_S_MAX))
    deposed = [{"seen": lambda: RaftMember(role="follower", quorum=True)}, {"seen": lambda: RaftMember(role="leader")}]
    for changes in ({"leader": None}, {"leader": SELF}, {"voters": ("other",)}, {"seen": silent}, *deposed):
        assert answers(monkeypatch, **cast(Any, changes)) == (False, pytest.approx(0)), changes


@pytest.mark.parametrize(
    ("then", "options", "outcome", "seconds"),
    [
        (objects.NODE_STATE_READY, {}, "passed on", 1),
        (objects.NODE_STATE_DOWN, {}, "host web is down; it cannot be asked", 1),
        (objects.NODE_STATE_SILENT, {}, "host web is silent; it cannot be asked", SILENT_S_MAX),
        (objects.NODE_STATE_READY, {"timeout": 2}, "host web is silent; it cannot be asked", 0),
    ],
)
def test_a_call_waits_for_a_silent_host(
    monkeypatch: pytest.MonkeyPatch, then: Any, options: dict[str, Any], outcome: str, seconds: float
) -> None:
    store = Store()
    channel = SimpleNamespace(get_state=lambda: grpc.ChannelConnectivity.READY)
    member, peers = SimpleNamespace(store=store), SimpleNamespace(channel=lambda *_: channel)
    voter = VoterContext(*cast(Any, (None, None, member, None, peers, None)))

    async def become(state: Any, after_s: float) -> None:
        await trio.sleep(after_s)
        node = objects.Node(meta=objects.Meta(id="n", name="web", version=store.revision), state=state)
        store.apply(TransactionBuilder().put(node).build(f"r{after_s}", "test", 1), store.revision + 1)

    async def relay(*_: Any, **_options: Any) -> str:
        return "passed on"

    async def main() -> tuple[str, float]:
        await become(objects.NODE_STATE_SILENT, 0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(become, then, 1)
            try:
                return await voter.forward_to("n", "ListProcesses", None, **options), trio.current_time()
            except Refused as refused:
                return refused.message, trio.current_time()

    monkeypatch.setattr(context, "relay", relay)
    assert trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0)) == (outcome, seconds)
