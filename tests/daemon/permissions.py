"""Builders for tests of permissions and strict clusters."""

from __future__ import annotations

from daemon.state.draft import Draft
from daemon.workloads.commands.permissions import plan_allow
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.objects_pb2 import HostPermissions, Mount, Permission
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel, service_spec
from tests.daemon.plans import run_plan

BIND = Mount.KIND_BIND


def bind(source: str, read_only: bool = False) -> Mount:
    return Mount(kind=BIND, source=source, target=source, read_only=read_only)


def spec(**fields: object) -> objects.ServiceSpec:
    found = service_spec(1)
    if fields.get("host_network"):
        del found.networks[:]
    found.container.MergeFrom(objects.ContainerSpec(**fields))  # type: ignore[arg-type]
    return found


def strict_hosts(names: tuple[str, ...] = ("host-1",)) -> ClusterModel:
    """Hosts whose configuration allows nothing."""
    model = ClusterModel(0)
    for name in names:
        model.add_node(name, description=objects.NodeDescription(permissions=HostPermissions()))
    return model


def allow(model: ClusterModel, node: str = "", **fields: object) -> Permission:
    request = control.AllowRequest(permission=Permission(**fields), node=node)  # type: ignore[arg-type]
    permission, builder = run_plan(plan_allow, Draft(model.store, 5, str), request, "operator/anna")
    model.apply(builder)
    return permission


def make_strict(model: ClusterModel) -> None:
    cluster = objects.Cluster()
    cluster.CopyFrom(next(iter(model.store.table(objects.Cluster))))
    cluster.strict = True
    model.apply(TransactionBuilder().update(cluster))
