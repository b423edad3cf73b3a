"""What a client accepts of an app the leader does too, unless it is the cluster that lacks something."""

from __future__ import annotations

import copy
import os
import random
from collections import defaultdict
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from daemon.node.errors import Kind, Refused
from daemon.server.api.control.secrets import prepared_files
from daemon.state.draft import Draft
from daemon.workloads.deploy.plan import plan_deploy
from proto import objects_pb2 as objects
from proto.objects_pb2 import Permission
from raft.transaction import TransactionBuilder
from spec.app import check_app, read_app
from spec.problems import Diagnostics
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import run_plan
from tests.spec.reading import cases

APPS = int(os.environ.get("FAIRWAY_TEST_APPS", "80"))  # of each seed
IDENTITY: Any = SimpleNamespace(cluster_id="c", cluster_key=b"k" * 32)
OF_THE_CLUSTER = (Kind.NOT_FOUND, Kind.CONFLICT, Kind.EXHAUSTED, Kind.NOT_POSSIBLE, Kind.DENIED)
EXAMPLES = cases("examples.yaml")
VOLUMES = [
    {},
    {"type": "tmpfs", "device": "tmpfs"},
    {"type": "tmpfs", "device": "tmpfs", "o": "size=64m,uid=1000,mode=0700,ro"},
    {"type": "none", "device": "/srv/", "o": "bind,ro"},
    {"type": "nfs", "device": ":/export", "o": "addr=192.0.2.1,rw"},
]
WRONG_VOLUMES = [{"type": "tmpfs", "device": "tmpfs", "o": o} for o in ("size=50%", "mode=999", "size=1", "frob")]
WORDS = [
    "",
    "0",
    "1",
    "-1",
    "3",
    7,
    "1.5",
    "70000",
    "9" * 12,
    "x",
    "web",
    "a b",
    "/a",
    "a=b",
    "a:b",
    "1s",
    "5m",
    "5%",
    True,
    None,
]
TARGETS = ["/data", "/data/", "/a/b", "/dev/shm", "/c"]


def values() -> dict[str, list[Any]]:
    """Everything that the examples of what is right and what is wrong say of a key; x-fairway by its parts."""
    found: dict[str, list[Any]] = defaultdict(list)
    wrong = [case[name] for case in cases("refused.yaml") for name in ("web", "beside") if case.get(name)]
    for service in (*EXAMPLES["services"].values(), *wrong):
        for key, value in service.items():
            if key == "x-fairway" and isinstance(value, dict):
                for part, below in value.items():
                    found[f"x-fairway.{part}"].append(below)
            else:
                found[key].append(value)
    return found


VALUES = values()


def some_app(choose: random.Random) -> dict[str, Any]:
    """Up to three services with a few keys each."""
    data = {key: copy.deepcopy(part) for key, part in EXAMPLES.items() if key != "services"}
    options = VOLUMES if choose.random() < 0.9 else WRONG_VOLUMES
    data["volumes"] |= {name: {"driver_opts": choose.choice(options)} for name in ("one", "two")}
    data["services"] = {}
    for name in ("web", "db", "api")[: choose.randint(1, 3)]:
        service: dict[str, Any] = {"image": "web:1", "networks": {"default": None}}
        for key in choose.sample(sorted(VALUES), choose.choice((0, 1, 1, 2, 3))):
            value = copy.deepcopy(choose.choice(VALUES[key]))
            first, dot, part = key.partition("x-fairway.")
            if dot and not first:
                service.setdefault("x-fairway", {})[part] = value
            else:
                service[key] = value
        if choose.random() < 0.5:
            service["volumes"] = list(some_mounts(choose))
        if choose.random() < 0.5:
            change(choose, service)
        data["services"][name] = service
    return data


def change(choose: random.Random, value: Any) -> None:
    """Puts another word in the place of one somewhere within."""
    while True:
        key = choose.choice([*value] if isinstance(value, dict) else range(len(value)))
        if not isinstance(value[key], dict | list) or not value[key]:
            value[key] = choose.choice(WORDS)
            return
        value = value[key]


def some_mounts(choose: random.Random) -> Iterator[dict[str, Any]]:
    for _ in range(choose.randint(1, 2)):
        kind = choose.choice(("volume", "volume", "tmpfs", "bind"))
        mount: dict[str, Any] = {"type": kind, "target": choose.choice(TARGETS)}
        if kind != "tmpfs":
            mount["source"] = choose.choice(("one", "two")) if kind == "volume" else "/srv/x"
        if kind == "volume" and choose.random() < 0.2:
            mount["volume"] = {"subpath": "a"}
        yield mount


@pytest.fixture(scope="module")
def cluster() -> ClusterModel:
    """Hosts that allow everything."""
    model = ClusterModel(3)
    after = objects.Cluster()
    after.CopyFrom(next(iter(model.store.table(objects.Cluster))))
    after.feature_level = 3
    for kind in Permission.Kind.values()[1:]:
        value = {Permission.KIND_MOUNT: "/", Permission.KIND_DEVICE: "/dev"}.get(kind, "")
        after.permissions.add(kind=kind, value=value)
    model.apply(TransactionBuilder().update(after))
    return model


@pytest.mark.parametrize("seed", range(4))
def test_client_and_leader_refuse_the_same_apps(cluster: ClusterModel, seed: int) -> None:
    choose, accepted = random.Random(seed), 0
    for number in range(APPS):
        data, findings = some_app(choose), Diagnostics()
        app = read_app({"name": "shop", **data}, findings, {("secrets", "key"): "x"})
        if findings.problems:
            continue  # nothing that could be sent
        said, answer = [str(problem) for problem in check_app(app)], ""
        try:
            files = prepared_files(app, IDENTITY)
            run_plan(plan_deploy, Draft(cluster.store, cluster.now_unix_ms, cluster.new_id), app, files)
        except Refused as refused:
            answer = "" if refused.kind in OF_THE_CLUSTER else refused.message
        assert answer.splitlines()[:10] == said[:10], f"app {number} of seed {seed}: {data['services']}"
        accepted += not said
    assert accepted > APPS / 20
