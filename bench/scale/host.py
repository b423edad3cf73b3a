"""Simulates a worker without containers or a network.

Its join, heartbeats and session use the daemon's code. The session is a gRPC stream on which the leader sends
"instructions" (mainly changes to the host's desired state), and the host sends status "reports".
A "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextvars
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol, cast

import trio

from bench.scale.instructions import read_instruction
from daemon.agent.network.withdrawals import Withdrawals
from daemon.agent.reports import Reports
from daemon.agent.session.connection import LeaderConnection
from daemon.agent.session.leader_search import Leader
from daemon.agent.session.transport import RemoteTransport, Transport
from daemon.node.config.sections import Config
from daemon.node.host.description import fairway_version
from daemon.node.host.state_parts import follow_digests
from daemon.node.identity import keys, tokens
from daemon.node.join_port.client import request_join_port
from daemon.node.rpc.heartbeats import SILENCE_HEARTBEATS_MAX
from daemon.node.rpc.peers import Peers
from proto import objects_pb2 as objects
from proto.formats.authorities import bundle_of
from proto.host_pb2 import HostInstruction, HostReport, HostState, JoinRequest
from proto.process import ticker
from proto.process.clock import unix_ms
from proto.process.sockets import Sockets
from proto.rules.levels import FEATURE_LEVEL

START_S = 0.2  # how long a simulated container takes to start
CONFIG = Config()
_PHASE_S = contextvars.ContextVar("phase_s", default=0.0)


def spread_ticks() -> None:
    """Shifts each host's periodic timers by a different offset, as real hosts are not synchronised."""
    real_next_tick = ticker.next_tick

    def shifted_next_tick(period_s: float) -> float:
        if period_s <= 0:
            return real_next_tick(period_s)
        at_s = real_next_tick(period_s) + _PHASE_S.get() % period_s
        return at_s - period_s if at_s - period_s * 1.1 > trio.current_time() else at_s

    ticker.next_tick = shifted_next_tick


@dataclass
class Shared:
    """Holds the state that all hosts of the process share."""

    counts: Counter[str] = field(default_factory=Counter)
    changed_s: float = 0.0  # when a host last received a change, on trio's clock
    host_count: int = 0


class Machine(Protocol):
    """Connects one host to a lab or to a simulated cluster."""

    @property
    def address(self) -> str: ...

    @property
    def sockets(self) -> Sockets: ...

    def peers(self, ca_pem: bytes, key_pem: bytes, certificate_pem: bytes) -> Peers: ...

    async def tell(self, address: str, content: bytes, seconds_max: float) -> bytes | None:
        """Sends `content` to a host's probe port and returns the reply, like `ProbeSocket.tell`."""

    def later(self, seconds: float, callback: Callable[[], object]) -> None: ...


class _WatchedTransport(RemoteTransport):
    def __init__(self, stream: Any, machine: Machine, address: str, on_end: Callable[[], None]) -> None:
        super().__init__(stream, cast(Any, machine), address)
        self._on_end = on_end

    async def run(self) -> None:
        try:
            await super().run()
        finally:
            self._on_end()


class Host:
    """Implements `SessionHost` for a simulated worker."""

    def __init__(self, name: str, machine: Machine, shared: Shared) -> None:
        self.name = name
        self._machine = machine
        self._address = machine.address
        self._shared = shared
        self.power = trio.CancelScope()  # cancelling it simulates a power cut
        self.ready: dict[str, str] = {}  # task id -> app
        self._apps: dict[str, str] = {}  # task id -> app, including tasks that are not ready
        self._key = keys.new_private_key()
        self._reports = Reports()
        self._statuses: dict[str, objects.TaskStatus] = {}
        # Task id -> its service, and the state revision that removed ("withdrew") it from the load balancers.
        # The task exits once the leader reports that all hosts have applied that revision.
        self._stopping: dict[str, tuple[str, int]] = {}
        self._images: set[str] = set()
        self._digests: dict[str, int] = {}  # a hash of each part of the state that the leader has sent
        self._description = objects.NodeDescription(
            hostname=name,
            operating_system="Debian GNU/Linux 12 (bookworm)",
            kernel="6.1.0",
            architecture="amd64",
            containerd_version="1.6.20",
            fairway_version=fairway_version(),
            cpu_millis=8000,
            memory_bytes=32 << 30,
            cgroup_version="v2",
            feature_level=FEATURE_LEVEL,
            addresses=[self._address],
            permissions=objects.HostPermissions(),
        )
        self._reports.description(self._description)
        self._reports.conditions("network", [])

    async def join(self, voter: str, token_text: str) -> None:
        """Joins the cluster through a voter. Raises Refused."""
        key = self._key
        token = tokens.parse(token_text)
        request = JoinRequest(
            token_id=token.token_id,
            token_secret=token.secret,
            certificate_request_pem=keys.certificate_request_pem(key),
            name=self.name,
            address=self._address,
            api_port=CONFIG.api.port,
            raft_port=CONFIG.raft.port,
            join_port=CONFIG.join.port,
            description=self._description,
        )
        reply, greeting = await request_join_port(
            voter, CONFIG.join.port, [token.ca_sha256], request, unix_ms(), self._machine.sockets
        )
        self._peers = self._machine.peers(bundle_of(greeting), keys.private_key_pem(key), reply.certificate_pem)
        voters = [Leader(node.meta.id, node.address, node.api_port) for node in reply.nodes]
        heartbeat_ms = CONFIG.timing.heartbeat_ms
        self.connection = LeaderConnection(
            self,
            reply.node_id,
            self._peers,
            self._open_transport,
            lambda: None,
            lambda: voters,
            trio.sleep_forever,
            heartbeat_ms,
            SILENCE_HEARTBEATS_MAX * heartbeat_ms,
            lambda: self._shared.host_count if self._digests else 0,  # unknown until the first state arrives
        )

    async def run(self) -> None:
        """Keeps the session open until `power` is cancelled."""
        _PHASE_S.set(random.uniform(0, 3600))
        with self.power:
            await self.connection.run()
        await self._peers.close()

    def crash(self, task_id: str) -> None:
        self._set_task_state(task_id, objects.TASK_STATE_FAILED)

    def _open_transport(self, leader: Leader) -> Transport:
        self._shared.counts["sessions"] += 1
        channel = self._peers.channel(leader.node_id, leader.address, leader.api_port)
        session = channel.stream_stream(
            "/fairway.v1.Host/Session",
            request_serializer=self._serialize_report,
            response_deserializer=self._parse_instruction,
        )
        return _WatchedTransport(session(), self._machine, leader.address, self._session_ended)

    def _session_ended(self) -> None:
        self._shared.counts["sessions_ended"] += not self.power.cancel_called

    def _serialize_report(self, report: HostReport) -> bytes:
        self._shared.counts["reports"] += 1
        return report.SerializeToString()

    def _parse_instruction(self, data: bytes) -> HostInstruction:
        self._shared.counts["instructions"] += 1
        self._shared.counts["bytes"] += len(data)
        return read_instruction(data)

    # ---- SessionHost ---------------------------------------------------------------------------------

    def first_report(self) -> HostReport:
        report = self._reports.first(self._address)
        report.digests.update(self._digests)
        return report

    def address(self) -> str:
        return self._address

    def next_report(self) -> HostReport:
        return self._reports.next()

    async def wait_report(self) -> None:
        await self._reports.wait()

    async def instructed(self, instruction: HostInstruction) -> None:
        if instruction.HasField("state"):
            self._apply(instruction.state)
        for task_id, (service_id, revision) in list(self._stopping.items()):
            if Withdrawals.from_instruction(instruction).cover(service_id, revision):
                self._set_task_state(task_id, objects.TASK_STATE_EXITED)

    def acknowledged(self, sent_s: float, leader_unix_ms: int) -> None:
        pass

    def removed(self) -> None:
        self.power.cancel()

    # ---- tasks ---------------------------------------------------------------------------------------

    def _apply(self, state: HostState) -> None:
        self._shared.changed_s = trio.current_time()
        self._shared.counts["complete_states"] += state.complete and not state.resumed
        follow_digests(self._digests, state)
        tasks = [item.task for item in state.put if item.HasField("task")]
        removed_task_ids = {key.removeprefix("task/") for key in state.removed_keys}
        if state.complete:
            removed_task_ids = self._statuses.keys() - {task.meta.id for task in tasks}
        for task_id in removed_task_ids & self._statuses.keys():
            self._set_task_state(task_id, objects.TASK_STATE_EXITED)
            del self._statuses[task_id], self._apps[task_id]
            self._reports.forget_task(task_id)
        for task in tasks:
            self._reconcile_task(task, state.revision)
        self._images |= {task.image_digest for task in tasks}
        self._reports.images(sorted(self._images))
        if not state.unconfirmed:
            self._reports.confirm(state.revision)
        self._reports.network(state.revision)

    def _reconcile_task(self, task: objects.Task, revision: int) -> None:
        task_id = task.meta.id
        should_run = task.desired == objects.DESIRED_STATE_RUNNING
        if task_id not in self._statuses:
            self._statuses[task_id] = objects.TaskStatus()
            self._apps[task_id] = task.app
            if should_run:
                self._shared.counts["tasks_started"] += 1
                self._set_task_state(task_id, objects.TASK_STATE_PREPARING)
                self._machine.later(START_S, partial(self._set_task_state, task_id, objects.TASK_STATE_RUNNING))
            else:
                self._set_task_state(task_id, objects.TASK_STATE_EXITED)
        elif not should_run and self._statuses[task_id].state < objects.TASK_STATE_STOPPING:
            self._stopping[task_id] = task.service_id, revision
            self._set_task_state(task_id, objects.TASK_STATE_STOPPING)

    def _set_task_state(self, task_id: str, state: objects.TaskState.ValueType) -> None:
        status = self._statuses.get(task_id)
        if status is None or state <= status.state:
            return
        status.state = state
        status.ready = state == objects.TASK_STATE_RUNNING
        if status.ready:
            status.started_unix_ms = unix_ms()
            status.pid = 4242
            self.ready[task_id] = self._apps[task_id]
        else:
            self.ready.pop(task_id, None)
        if has_ended := state >= objects.TASK_STATE_EXITED:
            status.exit_code = int(state == objects.TASK_STATE_FAILED)
            status.finished_unix_ms = unix_ms()
            self._stopping.pop(task_id, None)
        self._reports.task(task_id, status, has_ended, unix_ms())
