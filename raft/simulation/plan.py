"""Derives a simulated Raft run's members, network conditions and fault schedule from a seed.

Each seed enables only some classes of faults, because together they would mask each other. Removing a class or a single
fault leaves the rest unchanged, which shrink.py relies on to minimise a failure.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

# The classes whose names do not explain them:
# - disorder: messages are reordered. corruption: snapshot chunks are damaged. drift: clocks run at different rates.
# - large: some writes are large. poison: some commands cannot be parsed. stranger: a non-member sends messages.
# - one-way: one direction of a link is blocked. break: a connection breaks. blackout: all hosts lose power.
# - cut-in-write, cut-in-send: the power fails during a disk write, or between two messages.
# - rot: stored data are corrupted. echo: old messages are delivered again.
# - hand-over: leadership is transferred. comeback: the leader is isolated until it is deposed, then leads again.
CLASSES = (
    "loss", "delay", "repetition", "disorder", "corruption", "drift", "large", "poison", "stranger",  # continuous
    "chain",  # an extra client, which proposes several changes at once
    "versions",  # the cluster moves to a version of its data that older builds do not support
    "partition", "one-way", "flapping", "break", "power-cut", "cut-in-write", "cut-in-send", "blackout", "restart",
    "disk-full", "disk-error", "disk-slow", "disk-lost", "rot",
    "pause", "slow-member", "clock-jump", "membership", "hand-over", "echo", "comeback",
)  # fmt: skip
FAULTS = tuple(name for name in CLASSES[CLASSES.index("partition") :])  # the classes that are scheduled events
STORM_SECONDS = (5.0, 10.0)  # the range of lengths of the period with faults
FAULTS_MAX = 24
REAL_FILE_EVERY = 50  # every Nth seed keeps its state in real SQLite files, torn by power cuts
CODEC_EVERY = 8  # every Nth seed passes its messages through the real encoder and decoder


@dataclass(frozen=True)
class Fault:
    """Describes one fault. The meaning of `seconds`, `number` and `flag` depends on the kind (faults.py)."""

    at: float
    kind: str
    member: str = ""
    other: str = ""
    seconds: float = 0.0
    number: int = 0
    flag: bool = False

    def __str__(self) -> str:
        parts = [f"{self.at:7.3f} s  {self.kind}", self.member, self.other and f"and {self.other}"]
        parts += [f"for {self.seconds:.2f} s" if self.seconds else "", f"#{self.number}" if self.number else ""]
        return " ".join(part for part in [*parts, "!" if self.flag else ""] if part)


@dataclass(frozen=True)
class NetworkConditions:
    """Describes the network conditions: the range of delays, and the probability of each fault per message."""

    delay_seconds: tuple[float, float] = (0.0005, 0.004)
    loss: float = 0.0
    repetition: float = 0.0
    disorder: float = 0.0
    corruption: float = 0.0  # applies only to snapshot chunks


@dataclass(frozen=True)
class Plan:
    seed: int
    names: str  # one letter for each member
    voters: int  # how many of `names` vote at the start
    settings: dict[str, int]
    network_conditions: NetworkConditions
    drift: dict[str, float]  # clock rate by member
    large_share: float  # the fraction of writes that are large
    poison_share: float  # the fraction of writes whose command cannot be parsed
    has_non_member: bool  # whether a non-member sends messages
    storm_seconds: float  # the length of the period with faults
    clients: int
    older: str  # the members that run an older build
    newer_at: float  # when the cluster moves to a version of its data that those members do not support
    classes: frozenset[str]
    faults: tuple[Fault, ...]
    real_files: bool = False
    codec: bool = False


def plan_of(seed: int, without: Collection[str] = (), only: Collection[int] | None = None) -> Plan:
    """Returns a seed's plan, omitting the classes in `without` and keeping only the faults at the positions `only`."""
    rng = random.Random(f"plan {seed}")
    class_probability = rng.choice((0.2, 0.4, 0.7))
    drawn_classes = frozenset(name for name in CLASSES if name != "chain" and rng.random() < class_probability)
    if random.Random(f"chain {seed}").random() < 0.5:  # a separate generator leaves the other draws unchanged
        drawn_classes |= {"chain"}
    member_count = rng.choice((3, 3, 3, 4, 5, 5, 6, 7))
    names = "abcdefg"[:member_count]
    voters = rng.choice([count for count in (1, 3, 3, 5, 5) if count <= member_count])
    election_ms = rng.choice((400, 600, 1000))
    settings = {
        "heartbeat_ms": 100,
        "election_ms_min": election_ms,
        "election_ms_max": 2 * election_ms,
        "leader_silence_ms_max": election_ms + election_ms // 2,
        "log_entries_kept_max": rng.choice((2, 5, 20, 100)),
        "log_bytes_kept_max": rng.choice((2000, 20_000, 1_000_000)),
        "state_flush_objects": rng.choice((1, 4, 20)),
        "state_flush_ms": rng.choice((50, 300, 1000)),
        "snapshot_chunk_bytes": rng.choice((300, 1500, 100_000)),
        "snapshot_resend_ms": rng.choice((400, 1200)),
        "append_bytes_max": rng.choice((100, 1000, 100_000)),
        "append_window_bytes": rng.choice((500, 5000, 1_000_000)),
        "append_window_entries": rng.choice((1, 4, 4096)),
        "applied_turn_max": rng.choice((1, 3, 1024)),
        "proposals_turn_max": rng.choice((1, 8, 512)),
    }
    conditions = NetworkConditions(
        rng.choice(((0.001, 0.05), (0.001, 0.3), (0.02, 0.15))),
        rng.choice((0.005, 0.03, 0.15)),
        rng.choice((0.02, 0.2)),
        rng.choice((0.05, 0.4)),
        rng.choice((0.1, 0.5)),
    )
    storm_seconds = rng.uniform(*STORM_SECONDS)
    drift = {name: rng.uniform(0.85, 1.2) for name in names}
    clients = rng.choice((2, 3, 5))
    older_members = "".join(rng.sample(names, rng.randint(1, (member_count + 1) // 2)))
    newer_at = rng.uniform(0.5, storm_seconds)
    kinds = [name for name in CLASSES if name in drawn_classes and name in _DRAW]
    count = rng.randint(3, FAULTS_MAX) if kinds else 0
    faults = sorted(
        (_DRAW[rng.choice(kinds)](rng, names, rng.uniform(0.3, storm_seconds)) for _ in range(count)),
        key=lambda fault: fault.at,
    )
    classes = drawn_classes - set(without)
    return Plan(
        seed,
        names,
        voters,
        settings,
        _enabled_conditions(conditions, classes),
        {name: rate if "drift" in classes else 1.0 for name, rate in drift.items()},
        0.15 if "large" in classes else 0.0,
        0.05 if "poison" in classes else 0.0,
        "stranger" in classes,
        storm_seconds,
        clients,
        older_members if "versions" in classes else "",
        newer_at,
        classes,
        tuple(
            fault
            for position, fault in enumerate(faults)
            if fault.kind in classes and (only is None or position in only)
        ),
        real_files=seed % REAL_FILE_EVERY == 0,
        codec=seed % CODEC_EVERY == 0,
    )


def positions_of(plan: Plan) -> tuple[int, ...]:
    """Returns the positions of the plan's faults in its seed's full schedule, for `plan_of(only=...)`."""
    all_faults = plan_of(plan.seed).faults
    return tuple(position for position, fault in enumerate(all_faults) if fault in plan.faults)


def _enabled_conditions(conditions: NetworkConditions, classes: Collection[str]) -> NetworkConditions:
    defaults = NetworkConditions()
    return NetworkConditions(
        conditions.delay_seconds if "delay" in classes else defaults.delay_seconds,
        conditions.loss if "loss" in classes else 0.0,
        conditions.repetition if "repetition" in classes else 0.0,
        conditions.disorder if "disorder" in classes else 0.0,
        conditions.corruption if "corruption" in classes else 0.0,
    )


def _member_fault(kind: str, seconds: tuple[float, float] = (0.0, 0.0), numbers: tuple[int, int] = (0, 0)) -> _Draw:
    def draw(rng: random.Random, names: str, at: float) -> Fault:
        fault = Fault(at, kind, rng.choice(names), seconds=rng.uniform(*seconds), flag=rng.random() < 0.5)
        return replace(fault, number=rng.randint(*numbers))

    return draw


def _pair_fault(kind: str, seconds: tuple[float, float]) -> _Draw:
    def draw(rng: random.Random, names: str, at: float) -> Fault:
        member, other = rng.sample(names, 2)
        return Fault(at, kind, member, other, rng.uniform(*seconds), rng.randint(2, 6), rng.random() < 0.5)

    return draw


_Draw = Callable[[random.Random, str, float], Fault]
_DRAW: dict[str, _Draw] = {
    "partition": _member_fault("partition", (0.2, 4.0), (1, 3)),
    "one-way": _pair_fault("one-way", (0.2, 4.0)),
    "flapping": _pair_fault("flapping", (0.5, 3.0)),
    "break": _pair_fault("break", (0.02, 0.6)),
    "power-cut": _member_fault("power-cut", (0.05, 3.0)),
    "cut-in-write": _member_fault("cut-in-write", (0.05, 2.0), (1, 12)),
    "cut-in-send": _member_fault("cut-in-send", (0.05, 2.0), (0, 3)),
    "blackout": _member_fault("blackout", (0.05, 1.5)),
    "restart": _member_fault("restart", (0.01, 0.2)),
    "disk-full": _member_fault("disk-full", (0.1, 2.5)),
    "disk-error": _member_fault("disk-error", (0.3, 2.0)),
    "disk-slow": _member_fault("disk-slow", (0.3, 3.0), (5, 300)),
    "disk-lost": _member_fault("disk-lost", (0.05, 1.0)),
    "rot": _member_fault("rot", (0.05, 0.5)),
    "pause": _member_fault("pause", (0.05, 3.0)),
    "slow-member": _member_fault("slow-member", (0.3, 3.0), (5, 80)),
    "clock-jump": _member_fault("clock-jump", (0.1, 5.0)),
    "membership": _member_fault("membership"),
    "hand-over": _member_fault("hand-over"),
    "echo": _member_fault("echo", numbers=(5, 60)),
    "comeback": _member_fault("comeback", (1.2, 2.5)),
}
