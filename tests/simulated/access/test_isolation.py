"""Two tenants use the same names for everything. Random calls of one learn and change nothing of the other."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor

from daemon.state.tenants import tenant_of
from proto import objects_pb2 as objects
from proto.rules.callers import Scope
from raft.schema import KINDS, Owner
from spec.stored import WORDS
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.access.examples import APP, METHODS, ask, examples, populate, stop_at_the_hosts
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import write_archive
from tests.tiers import scaled

CALLS = scaled(700, 3000)
OTHER, MARK = "zulu", "mark-of-the-other"
NAMES = (
    "shop web db nightly data shared key settings counted chat shop/web shop/db shop/web.1 web.1 shop/data "
    "shop_data shop_default shop_key default static-web:1 unused:1 registry.example host-1 sho we * / .. tcp"
)
DEPTH_MAX = 5


def objects_of(cluster: Cluster, tenant: str) -> dict[str, Any]:
    found = {}
    for kind in (kind for kind in KINDS if kind.owner is Owner.TENANT):
        found.update({each.meta.id: each for each in cluster.store.table(kind.message) if tenant_of(each) == tenant})
    for lease in cluster.store.table(objects.Lease):
        if lease.holder_id in found:
            found[lease.meta.id] = lease
    return found


def handles_of(stored: dict[str, Any]) -> list[str]:
    """What names the objects of one tenant alone."""
    digests = (each.manifest_digest for each in stored.values() if isinstance(each, objects.Image))
    return sorted({*(name for name, each in stored.items() if not isinstance(each, objects.Lease)), *digests})


class Requests:
    """Requests that work, with some fields changed at random."""

    def __init__(self, seed: int, words: list[str], archive: bytes) -> None:
        self._random, self._words = random.Random(seed), words
        self._examples = examples("shop", archive)
        self._methods = [each for each in METHODS.values() for _ in range(1 if each.rule.scope is Scope.CLUSTER else 6)]

    def next(self) -> tuple[Any, Any]:
        method = self._random.choice(self._methods)
        request = method.request_class(**self._examples.get(method.descriptor.name, (None, {}))[1])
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
            return choose(choose((NAMES.split(), self._words, sorted(WORDS) if field.name == "kind" else self._words)))
        if field.type == FieldDescriptor.TYPE_BYTES:
            return b"text"
        if field.enum_type is not None:
            return choose(field.enum_type.values).number
        return choose((False, True)) if field.type == FieldDescriptor.TYPE_BOOL else choose((0, 1, 2, 3))


@pytest.mark.parametrize("round_", range(scaled(2, 6)))
def test_random_calls_learn_and_change_nothing_of_another_tenant(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, seed: int, round_: int
) -> None:
    passed_on = stop_at_the_hosts(monkeypatch)
    cluster = make_cluster(hosts=1)
    populate(cluster, OTHER, {"shop": MARK})
    populate(cluster, "red", {"shop": "mine"})
    stub = add_account(cluster, "mallory", grant("admin", "red")).control()
    before = objects_of(cluster, OTHER)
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
    worked = set()
    for number in range(CALLS):
        method, request = requests.next()
        answer = cluster.simulation.call(ask, stub, method, request, tenants[number % len(tenants)])
        leaked = [each for each in unknown if each in answer.text]
        assert not leaked, f"{method.path}({request}) gave {answer.text[:2000]}"
        assert answer.status.name not in ("INTERNAL", "UNKNOWN"), f"{method.path}({request})"
        worked.add(method.path if answer.replies else "")
        if number % 100 == 99:
            restore(cluster)
    cluster.sleep(5)
    assert objects_of(cluster, OTHER) == before
    assert all(cluster.container(before[name]) is each and each.running for name, each in containers.items())
    targets = {name for each in passed_on for name in ids_in(each)}
    assert targets
    assert targets.isdisjoint(before)
    assert len(worked) > len(examples("shop")) / 2
    for app in cluster.store.table(objects.App):  # what was deployed at random need not converge
        if app.meta.tenant == "red":
            cluster.fairway("rm", app.meta.name, "--tenant", "red")


def ids_in(request: Any) -> list[str]:
    """Of the tasks and volumes that a host is asked about."""
    first = getattr(request, "start", request)
    return [getattr(first, "task_id", ""), getattr(first, "volume_id", ""), *getattr(first, "task_ids", ())]


def is_running(stored: Any) -> bool:
    return isinstance(stored, objects.Task) and stored.status.state == objects.TASK_STATE_RUNNING


def restore(cluster: Cluster) -> None:
    """Random calls soon remove the app, and later ones would find nothing."""
    cluster.fairway("image", "load", str(write_archive(cluster.folder / "image.tar")), "--tenant", "red", ok=False)
    cluster.deploy(APP.format(app="shop", mark="mine"), "--detach", "--tenant", "red", ok=False)
    cluster.sleep(2)
