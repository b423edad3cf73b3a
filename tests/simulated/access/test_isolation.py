"""Two tenants use the same names for everything. Random calls of one learn and change nothing of the other."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable
from copy import deepcopy
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor

from daemon.node.rpc.service import Method
from daemon.state.tenants import tenant_of
from proto import objects_pb2 as objects
from proto.http_pb2 import Issuer
from proto.maintenance_pb2 import MaintenanceSchedule
from proto.packages_pb2 import Signer
from proto.rules.callers import Scope
from raft.schema import KINDS, Owner
from spec.stored import STORED_BY_NAME
from tests.simulated.access.accounts import add_account, grant, put
from tests.simulated.access.examples import APP, METHODS, Answer, ask, examples, grants_for, populate, stop_at_the_hosts
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import IMAGE, write_archive
from tests.tiers import scaled

CALLS = scaled(500, 3000)
OTHER, MARK = "zulu", "mark-of-the-other"
NAMES = (
    "shop web db nightly data shared key settings counted chat shop/web shop/db shop/web.1 web.1 shop/data "
    "shop_data shop_default shop_key default backbone h9000.example h9100.example h9101.example "
    "static-web:1 unused:1 registry.example host-1 sho we * / .. tcp"
)
DEPTH_MAX = 5
OWN_PORT, HELD_PORT, FOREIGN_PORT = 9000, 9100, 9101  # the other tenant uses the second, and is granted the third
# Reads whose answers must have something of the caller's, or else they would prove nothing.
READS = {
    "ListEvents": {},
    "ListSummaries": {"kind": "KIND_EVENT"},
    "GetOverview": {},
    "Watch": {"queries": [{"kind": kind} for kind in range(1, 9)]},
    "ListAudit": {},
    "Logs": {"target": "shop", "tail_lines": -1},
    "ReadUsage": {},
    "ReadTraffic": {"log_lines": 100},
    "ListRoutes": {},
    "ListRegistries": {},
    "Inspect": {"kind": "network"},
}


def objects_of(cluster: Cluster, tenant: str) -> dict[str, Any]:
    found = {}
    for kind in (kind for kind in KINDS if kind.owner is Owner.TENANT):
        found.update({each.meta.id: each for each in cluster.store.table(kind.message) if tenant_of(each) == tenant})
    for lease in cluster.store.table(objects.Lease):
        if lease.holder_id in found:
            found[lease.meta.id] = lease
    return found


def objects_elsewhere(cluster: Cluster) -> list[Any]:
    """Of neither tenant, and changed only on request."""
    kinds = (objects.Tenant, Issuer, Signer, objects.JoinToken, MaintenanceSchedule)
    return [objects_of(cluster, "default"), *(list(cluster.store.table(kind)) for kind in kinds)]


def handles_of(stored: dict[str, Any]) -> list[str]:
    """What names the objects of one tenant alone."""
    digests = (each.manifest_digest for each in stored.values() if isinstance(each, objects.Image))
    return sorted({*(name for name, each in stored.items() if not isinstance(each, objects.Lease)), *digests})


def conflicts() -> list[dict[str, Any]]:
    """Deploys that ask for what the other tenant has."""
    wishes = [
        wish
        for port in (HELD_PORT, FOREIGN_PORT)
        for wish in (
            {"ports": [{"protocol": "tcp", "target": 8000, "published": port}]},
            {"http": {"port": 8000, "routes": [{"hosts": [f"h{port}.example"]}]}},
        )
    ]
    web = {"container": {"image": IMAGE, "init": True}, "networks": ["default"]}
    return [{"app": {"name": "shop", "services": {"web": web | wish}}} for wish in wishes]


def trespasses(tenant: str) -> dict[str, dict[str, Any]]:
    """Changes that a planner makes without looking at anything hidden, so that only the check of writes stops them."""
    policies = [{"meta": {"name": "new", "tenant": each}, "ingress": {}} for each in ("red", tenant)]
    issuer = {"meta": {"name": "new"}, "directory": "https://acme.example/"}
    return {"ApplyPolicies": {"policies": policies}, "CreateObject": {"object": {"issuers": [issuer]}}}


class Requests:
    """Requests that work, with some fields changed at random."""

    def __init__(self, seed: int, words: list[str], archive: bytes) -> None:
        self._random, self._words = random.Random(seed), words
        self._examples = examples("shop", archive)
        self._methods = [each for each in METHODS.values() for _ in range(1 if each.rule.scope is Scope.CLUSTER else 6)]

    def next(self) -> tuple[Any, Any]:
        method = self._random.choice(self._methods)
        name = method.descriptor.name
        others = conflicts() if name in ("PlanApp", "DeployApp") else [READS[name]] if name in READS else []
        request = method.request_class(**self._random.choice([self._examples.get(name, (None, {}))[1], *others]))
        for _ in range(self._random.choice((0, 1, 1, 1, 2, 4))):
            self._change(request, DEPTH_MAX)
        return method, request

    def _change(self, message: Any, depth: int) -> None:
        given = [field for field, _ in message.ListFields()]
        fields = given if given and self._random.random() < 0.6 else list(message.DESCRIPTOR.fields)
        if not fields or not depth:
            return
        field = self._random.choice(fields)
        held, inner = getattr(message, field.name), field.message_type
        if inner is not None and inner.GetOptions().map_entry:
            key = self._random.choice([*sorted(held), self._value(inner.fields_by_name["key"])])
            if (value := inner.fields_by_name["value"]).message_type is None:
                held[key] = self._value(value)
            else:
                self._change(held[key], depth - 1)
        elif inner is not None:
            self._change((held[0] if held else held.add()) if field.is_repeated else held, depth - 1)
        elif field.is_repeated:
            held.append(self._value(field))
        else:
            setattr(message, field.name, self._value(field))

    def _value(self, field: FieldDescriptor) -> Any:
        choose = self._random.choice
        if field.type == FieldDescriptor.TYPE_STRING:
            return choose(
                choose((NAMES.split(), self._words, sorted(STORED_BY_NAME) if field.name == "kind" else self._words))
            )
        if field.type == FieldDescriptor.TYPE_BYTES:
            return b"text"
        if field.enum_type is not None:
            return choose(field.enum_type.values).number
        return choose((False, True)) if field.type == FieldDescriptor.TYPE_BOOL else choose((0, 1, 2, 3))


@pytest.mark.parametrize("round_", range(scaled(2, 6)))
def test_random_calls_learn_and_change_nothing_of_another_tenant(
    monkeypatch: pytest.MonkeyPatch, make_cluster: Callable[..., Cluster], seed: int, round_: int
) -> None:
    passed_on = stop_at_the_hosts(monkeypatch)
    cluster = make_cluster(hosts=1)
    populate(cluster, OTHER, {"shop": MARK}, HELD_PORT)
    populate(cluster, "red", {"shop": "mine"}, OWN_PORT)
    regrant(cluster, OTHER, FOREIGN_PORT)
    regrant(cluster, "red", OWN_PORT, HELD_PORT)  # so that a deploy gets past the grants, and meets the holder
    stub = add_account(cluster, "mallory", grant("admin", "red")).control()
    cluster.wait_released()
    before, elsewhere = objects_of(cluster, OTHER), objects_elsewhere(cluster)
    containers = {name: cluster.container(each) for name, each in before.items() if is_running(each)}
    handles = handles_of(before)
    random.Random(seed).shuffle(handles)
    known, unknown = handles[::2], [MARK, *handles[1::2]]  # what it has heard of elsewhere, and what it must not learn
    if round_ % 2:
        known += [OTHER, *(f"{OTHER}/{name}" for name in ("shop", "settings", "counted", "shop_key"))]
    else:
        unknown.append(OTHER)
    requests = Requests(seed, known, write_archive(cluster.folder / "new.tar").read_bytes())
    tenants = ["", "", "", "red", "*", "default", *[OTHER] * (round_ % 2)]

    def checked(method: Method, request: Any, tenant: str = "") -> Answer:
        answer = cluster.simulation.call(ask, stub, method, request, tenant)
        text = answer.text
        assert not [each for each in unknown if each in text], f"{method.path}({request}) gave {text[:2000]}"
        assert answer.status.name not in ("INTERNAL", "UNKNOWN"), f"{method.path}({request})"
        return answer

    own = ["mine", *handles_of(objects_of(cluster, "red"))]
    for name, fields in READS.items():
        method, request = METHODS[name], METHODS[name].request_class(**fields)
        theirs = cluster.simulation.call(ask, cluster.control(), method, request, OTHER).text
        assert any(each in theirs for each in (MARK, *handles)), name
    passed_on.clear()
    for name, tenant in itertools.product(READS, ("", "*")):
        text = checked(METHODS[name], METHODS[name].request_class(**READS[name]), tenant).text
        assert any(each in text for each in own), name
    deploy = METHODS["DeployApp"]
    statuses = [checked(deploy, deploy.request_class(**fields)).status.name for fields in conflicts()]
    assert statuses == ["ALREADY_EXISTS"] * 2 + ["PERMISSION_DENIED"] * 2
    for name, fields in trespasses(OTHER if round_ % 2 else "default").items():
        checked(METHODS[name], METHODS[name].request_class(**fields))

    worked = set()
    for number in range(CALLS):
        method, request = requests.next()
        worked.add(method.path if checked(method, request, tenants[number % len(tenants)]).replies else "")
        if number % 100 == 99:
            restore(cluster)
    cluster.sleep(5)
    assert objects_of(cluster, OTHER) == before
    assert objects_elsewhere(cluster) == elsewhere
    assert all(cluster.container(before[name]) is each and each.running for name, each in containers.items())
    targets = {name for each in passed_on for name in ids_in(each)}
    assert targets
    assert targets.isdisjoint(before)
    assert len(worked) > len(examples("shop")) / 2
    for app in cluster.store.table(objects.App):  # what was deployed at random need not converge
        if app.meta.tenant == "red":
            cluster.fairway("rm", app.meta.name, "--tenant", "red")


def regrant(cluster: Cluster, name: str, *ports: int) -> None:
    tenant = deepcopy(cluster.store.table(objects.Tenant).unique("name", name))
    for field, values in grants_for(*ports).items():
        getattr(tenant, field)[:] = values
    put(cluster, tenant)


def ids_in(request: Any) -> list[str]:
    """Of the tasks and volumes that a host is asked about."""
    first = getattr(request, "start", request)
    return [getattr(first, "task_id", ""), getattr(first, "volume_id", ""), *getattr(first, "task_ids", ())]


def is_running(stored: Any) -> bool:
    return isinstance(stored, objects.Task) and stored.status.state == objects.TASK_STATE_RUNNING


def restore(cluster: Cluster) -> None:
    """Random calls soon remove the app, and later ones would find nothing."""
    cluster.fairway("image", "load", str(write_archive(cluster.folder / "image.tar")), "--tenant", "red", ok=False)
    cluster.fairway("network", "create", "backbone", "--tenant", "red", ok=False)
    cluster.deploy(APP.format(app="shop", mark="mine", port=OWN_PORT), "--detach", "--tenant", "red", ok=False)
    cluster.sleep(2)
