"""Repairs a voter whose Raft database is damaged, empty or abandoned: it fetches the state again, or is restored.

Starting with an empty folder is always safe. A Raft vote is tied to one log (raft/guard.py), so the new log neither
votes nor counts for a majority until a leader has removed this member, sent it the state and added it again. That needs
a leader among the other voters. Until there is one, the damaged files stay in place for `fairway raft recover`.

`Parts` holds the host's running components.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable

import grpc
import trio

from daemon.agent.session.leader_search import Leader
from daemon.monitoring.doctor.raft_status_plan import UP_ROLES
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.fan_out import ask_each
from daemon.operations.backup.cluster.recover import has_new_log
from daemon.operations.backup.cluster.takeover import who_took_over
from daemon.server.assembly.parts import Parts
from proto.host_pb2 import RaftMember, ReadRaftRequest
from proto.process import damaged, ticker
from proto.process.grpc_trio import call
from spec.formatting import names_text

logger = logging.getLogger(__name__)

CALL_S_MAX = 2.0
POLL_INTERVAL_S = 2.0
REPAIRS_MAX = 3  # per process: a disk that keeps damaging the file must not be filled with copies


class Repairs:
    """Replaces a damaged Raft state.

    `reenter` stops the host's components, runs a function and starts them again. `membership_lock` is held during any
    change of this host's membership.
    """

    def __init__(
        self,
        parts: Callable[[], Parts | None],
        reenter: Callable[[Callable[[], Awaitable[None]]], Awaitable[Parts]],
        membership_lock: trio.Lock,
    ) -> None:
        self._parts = parts
        self._reenter = reenter
        self._membership_lock = membership_lock
        self._repairs_left = REPAIRS_MAX

    async def wait_due(self, parts: Parts) -> None:
        """Waits until a repair is due."""
        async with trio.open_nursery() as nursery:

            async def wait(condition: Callable[[Parts], Awaitable[None]]) -> None:
                await condition(parts)
                nursery.cancel_scope.cancel()

            nursery.start_soon(wait, self._wait_damaged)
            nursery.start_soon(wait, _wait_taken_over)

    async def _wait_damaged(self, parts: Parts) -> None:
        """Waits until this voter's state is damaged, and another voter leads a majority."""
        assert parts.voter is not None
        async for status in parts.voter.member.role_changes():
            if status.damaged:
                break
        if not self._repairs_left:
            logger.error("the state was damaged %d times: replace the disk, then restart fairwayd", REPAIRS_MAX + 1)
            await trio.sleep_forever()
        while not any(map(_leads, (await _read_raft_statuses(parts)).values())):
            await ticker.sleep(POLL_INTERVAL_S)

    async def repair(self, parts: Parts) -> None:
        """Sets the damaged state aside and restarts. This stops `parts`, so it must not run in their nursery."""

        async def set_aside() -> None:
            new_path = await trio.to_thread.run_sync(damaged.set_aside, parts.config.host.state_folder / "raft")
            logger.warning("the earlier state is kept in %s; this host fetches the state from the leader", new_path)

        async with self._membership_lock:
            if self._parts() is parts:  # otherwise an operator's command has restarted the components meanwhile
                self._repairs_left -= 1
                try:
                    await self._reenter(set_aside)
                except OSError as error:
                    logger.error("the damaged state cannot be set aside: %s", error)


async def _wait_taken_over(parts: Parts) -> None:
    assert parts.voter is not None
    while not (name := await who_took_over(parts.voter)):
        await ticker.sleep(ticker.IDLE_INTERVAL_S)
    logger.warning("%s has taken the cluster over from this host, whose own changes since then are given up", name)


def lacks_state(parts: Parts) -> bool:
    return parts.voter is not None and parts.voter.member.status().lacks_state


async def require_no_other_state(parts: Parts, action: str) -> list[str]:
    """Raises Refused if another voter has the state. Returns the other copies that may be newer, as losses."""
    answers = await _read_raft_statuses(parts)
    if leaders := [node_id for node_id, answer in answers.items() if _leads(answer)]:
        raise Refused(
            f"cannot {action}: {_name(parts, leaders[0])} leads the cluster, and this host gets the state from it; see "
            "`fairway raft status`",
            Kind.NOT_POSSIBLE,
        )
    if intact_ids := [node_id for node_id, answer in answers.items() if answer.role in UP_ROLES or answer.disk_full]:
        host = _name(parts, max(intact_ids, key=lambda node_id: answers[node_id].applied_revision))
        raise Refused(
            f"cannot {action}: {host} still has the cluster's state. Start the voters that are down; if most are lost, "
            f"run `fairway raft recover` on {host}",
            Kind.NOT_POSSIBLE,
        )
    copy_ids = [key for key, answer in answers.items() if answer.role == "learner" and not has_new_log(key, answer)]
    losses = [
        f"The newer state of {name}, which has a copy without a vote. To keep it, run `fairway raft recover` on {name} "
        "instead."
        for name in sorted(_name(parts, node_id) for node_id in copy_ids)
    ]
    silent_ids = (voter.node_id for voter in parts.voter_directory.voters() if voter.node_id not in answers)
    if silent_names := sorted(_name(parts, node_id) for node_id in silent_ids):
        losses.append(
            f"The newer state of {names_text(silent_names, 'voters')}, which did not answer. If one of them can be "
            "started, do that instead."
        )
    return losses


def _leads(answer: RaftMember) -> bool:
    return answer.role == "leader" and answer.quorum


def _name(parts: Parts, node_id: str) -> str:
    if (node := parts.view.node(node_id)) is not None:
        return node.meta.name
    return next((node.name for node in parts.identity.membership.nodes if node.node_id == node_id), node_id)


async def _read_raft_statuses(parts: Parts) -> dict[str, RaftMember]:
    """Returns the Raft status of each other voter that answers, by node id."""
    answers: dict[str, RaftMember] = {}

    async def read_status(voter: Leader) -> None:
        stub = parts.peers.host(voter.node_id, voter.address, voter.api_port)
        with contextlib.suppress(grpc.aio.AioRpcError):
            read = stub.ReadRaft(ReadRaftRequest(), timeout=CALL_S_MAX, wait_for_ready=True)
            answers[voter.node_id] = await call(read)  # type: ignore[arg-type]

    await ask_each(parts.voter_directory.voters(), read_status)
    return answers
