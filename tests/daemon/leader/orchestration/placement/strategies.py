"""Hypothesis strategies for hosts, services and tasks."""

from __future__ import annotations

from hypothesis import strategies as st

from daemon.node.host.conditions import BLOCKING, CPU
from net.features import HOST_NETWORK
from proto import objects_pb2 as objects
from tests.daemon.cluster_model import GIB

SERVICES = ("web", "db", "cache")
LABELS = ("node.labels.zone", "node.labels.rack")


@st.composite
def node_lists(draw: st.DrawFn) -> list[objects.Node]:
    return [_node(draw, number) for number in range(draw(st.integers(1, 6)))]


def _node(draw: st.DrawFn, number: int) -> objects.Node:
    labels = {name: draw(st.sampled_from("ab")) for name in ("zone", "rack", "disk") if draw(st.booleans())}
    mostly = st.sampled_from([0, 0, 0, 0, 1])
    return objects.Node(
        meta=objects.Meta(id=f"id-{number}", name=f"host-{number}", labels=labels),
        availability=[objects.AVAILABILITY_ACTIVE, objects.AVAILABILITY_CORDONED][draw(mostly)],
        state=[objects.NODE_STATE_READY, objects.NODE_STATE_DOWN][draw(mostly)],
        network=objects.NodeNetwork(block="10.112.1.0/" + draw(st.sampled_from(["24", "29"]))),
        conditions=[objects.NodeCondition(kind=draw(st.sampled_from([CPU, *BLOCKING]))) for _ in range(draw(mostly))],
        description=objects.NodeDescription(
            architecture=["amd64", "arm64"][draw(mostly)],
            cpu_millis=draw(st.integers(1, 4)) * 1000,
            memory_bytes=draw(st.integers(1, 4)) * GIB,
            lacks=["SCTP"] * draw(mostly) + [HOST_NETWORK] * draw(mostly),
        ),
    )


@st.composite
def specs(draw: st.DrawFn) -> objects.ServiceSpec:
    spec = objects.ServiceSpec(
        resources=objects.Resources(
            cpu_reserved_millis=draw(st.sampled_from([0, 250, 1000])),
            memory_reserved_bytes=draw(st.sampled_from([0, GIB // 4, GIB])),
        )
    )
    if draw(st.integers(0, 3)) == 0:
        spec.constraints.append(draw(st.sampled_from(["node.labels.disk == a", "node.labels.disk != a"])))
    if draw(st.integers(0, 3)) == 0:
        port = draw(st.sampled_from(["tcp", "sctp"]))
        spec.ports.add(protocol=port, target=80, published=8080, mode=objects.PortSpec.MODE_HOST)
    spec.container.host_network = draw(st.integers(0, 3)) == 0
    if draw(st.booleans()):
        spec.placement.pack = draw(st.booleans())
        spec.placement.per_node_max = draw(st.sampled_from([0, 0, 1, 2]))
        spec.placement.spread_over.extend(draw(st.lists(st.sampled_from(LABELS), max_size=2, unique=True)))
        for _ in range(draw(st.integers(0, 2))):
            affinity = spec.placement.affinities.add(
                anti=draw(st.booleans()), required=draw(st.booleans()), weight=draw(st.integers(0, 5))
            )
            affinity.service = draw(st.sampled_from(SERVICES))
            affinity.same = draw(st.sampled_from(["", "", "node.labels.zone"]))
        if draw(st.integers(0, 3)) == 0:
            spec.placement.affinities.add(constraint="node.labels.disk == b", anti=draw(st.booleans()))
    return spec


@st.composite
def task_lists(draw: st.DrawFn, count_min: int = 0) -> list[objects.Task]:
    """Some of a slot twice, as while one replaces the other."""
    by_service = {name: draw(specs()) for name in SERVICES}
    chosen = draw(st.lists(st.tuples(st.sampled_from(SERVICES), st.integers(1, 8)), min_size=count_min, max_size=30))
    return [_task(number, service, slot, by_service[service]) for number, (service, slot) in enumerate(chosen)]


def _task(number: int, service: str, slot: int, spec: objects.ServiceSpec) -> objects.Task:
    return objects.Task(
        meta=objects.Meta(id=f"task-{number}", name=f"{service}.{slot}"),
        app="shop",
        service_id=f"id-{service}",
        service=service,
        slot=slot,
        desired=objects.DESIRED_STATE_RUNNING,
        spec=spec,
    )


@st.composite
def images(draw: st.DrawFn) -> objects.Image:
    holders = draw(st.lists(st.integers(0, 5), max_size=3, unique=True))
    return objects.Image(
        manifest_digest="sha256:a", architecture="amd64", node_ids=[f"id-{number}" for number in holders]
    )


def assigned_to(task: objects.Task, node: objects.Node) -> objects.Task:
    placed = objects.Task()
    placed.CopyFrom(task)
    placed.node_id, placed.address = node.meta.id, "10.112.1.9"
    return placed
