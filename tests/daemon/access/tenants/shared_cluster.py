"""A modelled cluster with two isolated tenants, in which plans run with the view and the checks of a caller."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

from daemon.access.admission import Access, admit
from daemon.access.rights import Rights
from daemon.access.views import planning_view, reading_view
from daemon.access.writes import check_writes
from daemon.state.draft import Draft
from daemon.workloads.deploy.plan import plan_deploy
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.callers import rule_of
from raft.store import Store
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import run_plan
from tests.simulated.access.accounts import grant


class SharedCluster(ClusterModel):
    def __init__(self) -> None:
        super().__init__()
        self.put_tenant("red", domains=["red.example.com"], port_ranges=["9000-9001"], addresses=["198.51.100.0/28"])
        self.put_tenant("blue", domains=["blue.example.com"], port_ranges=["32768"], addresses=["2001:db8::/120"])
        (image,) = self.store.table(objects.Image)
        for tenant in ("red", "blue"):
            own = deepcopy(image)
            own.meta.id, own.meta.tenant = f"image-{tenant}", tenant
            self.apply(TransactionBuilder().create(own))

    def put_tenant(self, name: str, **grants: Any) -> None:
        tenant = objects.Tenant(meta=objects.Meta(id=f"tenant-{name}", name=name), isolated=True, **grants)
        self.apply(TransactionBuilder().put(tenant))

    def access(self, who: str, method: str) -> Access:
        """`who`: TENANT or TENANT/APP, in which the caller is a developer."""
        rights = Rights("user/anna", (grant("developer", *who.split("/")),))
        return admit(self.store, rights, rule_of(f"/fairway.v1.Control/{method}"), "")

    def seen_by(self, who: str) -> Store:
        return reading_view(self.store, self.access(who, "ListRoutes"))

    def planning(self, who: str) -> Store:
        return planning_view(self.store, self.access(who, "DeployApp"))

    def deploy_as(self, who: str, app: control.AppSpec) -> control.PlanAppReply:
        access = self.access(who, "DeployApp")
        app.tenant = access.tenant
        if self.store.table(objects.Tenant).unique("name", app.tenant) is None:
            self.apply(TransactionBuilder().put(objects.Tenant(meta=objects.Meta(id=self.new_id(), name=app.tenant))))
        (reply, _), builder = run_plan(plan_deploy, Draft(self.planning(who), self.now_unix_ms, self.new_id), app)
        check_writes(self.store, access, builder.changes(self.store.get))
        self.apply(builder)
        return reply

    def web_of(self, tenant: str, app: str = "shop") -> objects.Service:
        service = self.store.table(objects.Service).unique("name", (tenant, app, "web"))
        assert service is not None
        return service
