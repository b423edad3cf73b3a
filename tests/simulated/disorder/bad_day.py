"""Faults that last for minutes beside an app with a site, a database and a scheduled job, and then their cure."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Sequence
from functools import partial

from proto import objects_pb2 as objects
from spec import alerts as names
from tests.disorder.observer import CALM_S_MAX, Observer
from tests.simulated.disorder.user import User
from tests.simulated.judge.harm import EVERY_MINUTE, SAMPLE_S
from tests.simulated.judge.record import Rule
from tests.simulated.judge.truth import Truth
from tests.simulated.volumes import Data, image
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.container import Container
from tests.simulated.world.host import Host
from tests.simulated.world.kernel.traffic import PORT

Undo = Callable[[], object]

LONG_FAULTS = (
    *("lost host", "flapping host", "blocked path", "full volume", "full pool"),
    *("hung job", "crash loop", "taken port", "closed port", "frozen task"),
)
SILENCE, NEW_LEADER, NO_FAULT = "silence", "new leader", "no fault"
KINDS = (*LONG_FAULTS, SILENCE, NEW_LEADER, NO_FAULT)
APP = "day"
PORTS = {"web": 19000, "db": 19001}
VOLUME_BYTES = 300 << 20
STEP_S = 50.0  # between two looks of the operator
STEPS = 8  # the harm of a job begins with the first start that it misses
RESOLVED_S_MAX = 420.0
FLAP_S = (10.0, 40.0)
_LINGERING = (names.RESTART_LOOP, names.ROLLED_BACK, names.JOB_FAILED, names.COPY_LAGGING)  # by design, after a cure


def random_kinds(choose: random.Random) -> list[str]:
    if choose.random() < 0.1:
        return [NO_FAULT]
    extras = [each for each in (SILENCE, NEW_LEADER) if choose.random() < 0.35]
    faults = choose.sample(LONG_FAULTS, choose.choice([1, 1, 2]))
    if faults == ["taken port", "hung job"]:  # the job needs a deploy, which a taken port refuses
        faults.reverse()
    return [*faults, *extras]


def compose(hosts: int, job: str = "sleep 1", deadline: str = "") -> str:
    base = {"image": "static-web:1", "init": True}
    services = {
        "web": {"ports": [f"{PORTS['web']}:{PORT}"], "deploy": {"replicas": min(hosts, 2)}},
        "db": {"ports": [f"{PORTS['db']}:{PORT}"], "volumes": ["data:/data", "files:/files"]},
        "report": {
            "command": ["sh", "-c", job],
            "deploy": {"mode": "replicated-job"},
            "x-fairway": {"schedule": {"cron": EVERY_MINUTE}, "job": {"deadline": deadline} if deadline else {}},
        },
    }
    volumes = {"data": image("ext4"), "files": {}}
    return json.dumps(
        {"name": APP, "services": {name: base | each for name, each in services.items()}, "volumes": volumes}
    )


class BadDay:
    """The cluster keeps its majority, since it could not report anything without one."""

    def __init__(self, cluster: Cluster, truth: Truth) -> None:
        self._cluster, self._truth = cluster, truth
        self._choose = cluster.simulation.random("bad day")
        self._undo: list[Undo] = []
        self._culprits: list[str] = []
        self._cured = False
        self._observer = Observer(APP, truth.output_of, partial(cluster.judge.check, Rule.OBSERVED))

    def run(self, kinds: Sequence[str]) -> list[str]:
        """Returns the kinds that were possible in this cluster."""
        cluster, choose = self._cluster, self._choose
        cluster.deploy(compose(len(cluster.hosts)), "--take-over")
        done = [each for each in kinds if each == NO_FAULT or (each in LONG_FAULTS and self._inject(each))]
        due = {each: choose.randrange(STEPS - 2) for each in (SILENCE, NEW_LEADER) if each in kinds}
        for step in range(STEPS):
            done += [each for each, at in due.items() if at == step and self._inject(each)]
            self._observe(STEP_S)
            self._truth.check_commands()
        self._cure()
        return done

    def _observe(self, seconds: float) -> None:
        cluster = self._cluster
        user = User(cluster, {f"{APP}/{name}": port for name, port in PORTS.items()})
        for _ in range(round(seconds / SAMPLE_S)):
            self._observer.saw(user.harm(), cluster.simulation.now_s)
            cluster.sleep(SAMPLE_S)

    def _cure(self) -> None:
        cluster, self._cured = self._cluster, True
        for undo in reversed(self._undo):
            undo()
        cluster.make_whole()

        def left() -> list[str]:
            alerts = (each for each in self._truth.open.values() if each["name"] not in _LINGERING)
            return [*self._truth.harms.current, *(f"{each['name']} {each['subject']}" for each in alerts)]

        deadline_s = cluster.simulation.now_s + RESOLVED_S_MAX
        while left() and cluster.simulation.now_s < deadline_s:
            self._observe(SAMPLE_S)
        assert not left(), f"{Rule.CONVERGENCE}: {RESOLVED_S_MAX:g} s after the cure: {', '.join(left())}"
        self._observe(CALM_S_MAX + SAMPLE_S)
        self._truth.check_commands()
        cluster.fairway("rm", APP, "--volumes", "--yes")

    def _inject(self, kind: str) -> bool:
        """False where it is not possible."""
        cluster, data = self._cluster, Data(self._cluster, f"{APP}/data")
        match kind:
            case "lost host" | "flapping host":
                if (host := self._expendable_host(data.home)) is None:
                    return False
                self._culprits.append(host.name)
                host.cut_power() if kind == "lost host" else self._flap(host, self._choose.uniform(*FLAP_S))
            case "blocked path":
                if len(cluster.hosts) < 2:
                    return False
                host = self._choose.choice(cluster.hosts)
                host.note("its firewall drops datagrams")
                host.wires.drops_datagrams = True
                self._culprits.append(host.name)
                self._undo.append(partial(setattr, host.wires, "drops_datagrams", False))
            case "full volume":
                data.home.note(f"volume {data.name} is full")
                data.home.disks.filled_bytes[data.id] = VOLUME_BYTES
                self._culprits.append(data.name)
                self._undo.append(data.home.disks.filled_bytes.clear)
            case "full pool":
                data.home.disks.fill()
                self._culprits.append(data.home.name)
            case "hung job":
                self._deploy_job("sleep infinity")
                self._undo.append(partial(self._deploy_job, "sleep 1", "5m"))  # as the alert advises
            case "crash loop":
                self._crash_always(cluster.service(f"{APP}/{self._choose.choice(['web', 'db'])}").meta.id)
            case "taken port":
                kernel = self._choose.choice(cluster.hosts).kernel
                kernel.listen("nginx", self._choose.choice([*PORTS.values()]))
                self._undo.append(partial(kernel.stop_listening, "nginx"))
            case "closed port" | "frozen task":
                return self._break_server(freezes=kind == "frozen task")
            case "silence":
                target = self._choose.choice([*self._culprits * 3, f"{APP}/db"])
                self._fairway("alert", "silence", target, "--for", self._choose.choice(["1m", "6m"]))
            case _:
                return self._fairway("raft", "transfer")
        return True

    def _break_server(self, *, freezes: bool) -> bool:
        """The server in a task hangs or dies, and the task goes on."""
        self._observe(self._choose.uniform(15.0, 30.0))
        lives = [each for each in self._cluster.judge.running() if each.task.app == APP and each.container.listening]
        if not lives:
            return False
        container = self._choose.choice(lives).container
        if freezes:
            container.unaccepted = 5
            self._undo.append(partial(setattr, container, "unaccepted", 0))
            return True
        container.close_port(PORT)
        self._undo.append(lambda: container.running and container.open_port(PORT))
        return True

    def _expendable_host(self, preferred: Host) -> Host | None:
        cluster = self._cluster
        voters = [host for host in cluster.hosts if cluster.node(host).voter]
        is_whole = not any(host.name in self._culprits for host in voters)
        hosts = [host for host in cluster.hosts if host not in voters or (len(voters) >= 3 and is_whole)]
        hosts = [host for host in hosts if host.name not in self._culprits]
        return self._choose.choice([*hosts, *[preferred] * 2 * (preferred in hosts)]) if hosts else None

    def _flap(self, host: Host, seconds: float) -> None:
        if not self._cured:
            host.cut_power() if host.powered else host.power_on()
            self._cluster.simulation.later(seconds, partial(self._flap, host, seconds))

    def _crash_always(self, service_id: str) -> None:
        cluster = self._cluster

        def crash(event: str, container: Container) -> None:
            if event == "started" and not self._cured and container.id in ids():
                cluster.simulation.later(0, partial(container.kill, 1))

        def ids() -> set[str]:
            return {task.meta.id for task in cluster.store.table(objects.Task).by("service", service_id)}

        for host in cluster.hosts:
            host.containerd.observers.append(crash)
            for container in host.containerd.running():
                crash("started", container)

    def _deploy_job(self, script: str, deadline: str = "") -> None:
        def is_port_taken() -> bool:
            nodes = self._cluster.store.table(objects.Node)
            return any(each.program == "nginx" for node in nodes for each in node.description.listeners)

        self._cluster.poll(lambda: not is_port_taken(), "the hosts have reported that nginx has stopped")
        cluster = self._cluster
        cluster.deploy(
            compose(len(cluster.hosts), script, deadline), "--take-over", "--detach", host=cluster.wait_leader()
        )

    def _fairway(self, *arguments: str) -> bool:
        return self._cluster.fairway(*arguments, host=self._cluster.wait_leader(), ok=False).returncode == 0
