"""Every generated file is refused, or passes every planner, Envoy and nftables, and never harms the app beside it.

The daemon is a simulated one. What it gives its proxy goes to a real Envoy, and its network to the real kernel.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import grpc
import pytest

from daemon.network.ingress import validation
from daemon.network.ingress.jwt_keys import controller as key_sets
from daemon.network.ingress.sample_host import sample_proxy, sample_services
from daemon.node.config.settings import proxy_settings
from daemon.node.errors import Refused
from net.model import DesiredNetwork
from net.proxy.model import ProxySettings
from net.proxy.plan import Configuration, plan
from net.proxy.validation import refusal, refusal_of, static_bootstraps
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.faults_pb2 import PlannerFault
from proto.rules.faults import fault_message
from runtime.errors import RuntimeFailure
from storage.errors import StorageFailure
from tests.net import one_host
from tests.net.world import HostProcess
from tests.simulated.backups import add_target
from tests.simulated.world.cluster import IMAGE, Cluster, simulated_cluster
from tests.simulated.world.containerd import shell
from tests.simulated.world.proxy import SimulatedProxy
from tests.spec import generated
from tests.tiers import scaled

pytestmark = pytest.mark.root

APPS_AT_ONCE = scaled(32, 1)
PLANNERS_S = 16  # in which every periodic planner has run
REFUSALS = {
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.ALREADY_EXISTS,
    grpc.StatusCode.NOT_FOUND,
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
}
BYSTANDER = f"""name: shop
services:
  web:
    image: {IMAGE}
    init: true
    environment: {{ROUND: "%d"}}
    ports: ["18080:8001/udp"]
    x-fairway: {{http: {{port: 8000, routes: [{{hosts: shop.test, tls: cluster}}]}}}}
"""
# What the fakes cannot do fails its task, as on a host without that feature. Unknown commands succeed.
NOT_SIMULATED = {
    "containerd.container": RuntimeFailure,
    "containerd.runtime": RuntimeFailure,
    "containerd.shell": lambda _: shell._Exit(0),
    "disks.parts": StorageFailure,
}


class Batch(NamedTuple):
    """Apps that ran together, by the names of their files, and what the host made of them."""

    apps: dict[str, control.AppSpec]
    proxy: Configuration
    network: DesiredNetwork


class Trial:
    def __init__(self, cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
        self.refused: dict[str, str] = {}  # reasons, by the name of the file
        self._cluster, (self._host,) = cluster, cluster.hosts
        self._proxy: Configuration | None = None
        self._round = 0
        patch.setattr(SimulatedProxy, "apply", lambda _, wanted: setattr(self, "_proxy", wanted))
        patch.setattr(validation, "refusal", lambda desired, settings: plan(desired, settings) and "")
        patch.setattr(key_sets, "fetch_keys", _no_keys)
        for fake, instead in NOT_SIMULATED.items():
            patch.setattr(f"tests.simulated.world.{fake}.NotImplementedError", instead, raising=False)
        cluster.load_image()
        add_target(cluster)
        self._update_bystander()

    def run(self, files: Mapping[str, generated.File]) -> Iterator[Batch]:
        """A file that conflicts with other generated ones gets another try as the first of its batch."""
        waiting = deque(files)
        while waiting:
            apps, again = {}, []
            while waiting and len(apps) + len(again) < APPS_AT_ONCE:
                name = waiting.popleft()
                app, problems = generated.read(_apart(files[name], len(apps)))
                if not (reason := "; ".join(problems) or self._deploy(app)):
                    apps[name] = app
                elif apps and reason.startswith(grpc.StatusCode.ALREADY_EXISTS.name):
                    again.append(name)
                else:
                    self.refused[name] = reason
            waiting.extendleft(reversed(again))
            with _showing(files, apps):
                self._cluster.sleep(PLANNERS_S)
                self._update_bystander()
                assert [fault_message(each) for each in self._cluster.store.table(PlannerFault)] == []
                yield Batch(apps, self._proxy, self._host.kernel.applied)
                self._remove({app.name for app in apps.values()})

    def _deploy(self, app: control.AppSpec, may_allow: bool = True) -> str:
        """Returns why it is refused, or an empty text. It grants the permissions that a refusal asks for."""
        try:
            self._cluster.call(self._cluster.control().DeployApp, control.DeployAppRequest(app=app))
        except grpc.aio.AioRpcError as error:
            assert error.code() in REFUSALS, error.details()
            commands = re.findall(r"^  fairway (allow .*)", error.details(), re.MULTILINE)
            if may_allow and commands:
                for command in commands:
                    self._cluster.fairway(*shlex.split(command), ok=False)
                return self._deploy(app, may_allow=False)
            return f"{error.code().name}: {error.details()}"
        return ""

    def _update_bystander(self) -> None:
        cluster, kernel = self._cluster, self._host.kernel
        self._round += 1
        cluster.deploy(BYSTANDER % self._round, "--settle", "0s")
        service, (task,) = cluster.service("shop/web"), cluster.serving("shop/web")
        assert task.generation == service.generation == self._round
        assert [each.address for each in kernel.backends[service.meta.id]] == [task.address]
        assert kernel.resolve("web.shop") == [service.vip]
        assert task.address in json.dumps(self._proxy.clusters["ingress>shop/web/8000"])
        assert "shop.test" in json.dumps(self._proxy.tables)

    def _remove(self, names: set[str]) -> None:
        cluster = self._cluster

        def left() -> set[str]:
            return names.intersection(app.meta.name for app in cluster.store.table(objects.App))

        for name in sorted(left()):
            cluster.call(cluster.control().RemoveApp, control.RemoveAppRequest(app=name, volumes=True))
        for task in cluster.store.table(objects.Task):  # some may take a year to stop
            if task.app in names and task.status.state == objects.TASK_STATE_RUNNING:
                cluster.container(task).kill(0)
        cluster.wait_stored(lambda: not left(), "the generated apps are gone")


async def _no_keys(*_: object) -> str:
    raise Refused("the server is not simulated")


def _apart(file: generated.File, number: int) -> generated.File:
    """Gives each app of a batch its own name. All but the first get their own host names too."""
    file = json.loads(json.dumps(file).replace(".example.com", f"{number or ''}.example.com"))
    for service in file["services"].values() if number else ():
        for route in generated.below(service, "x-fairway.http.routes[]"):
            if isinstance(route, dict) and not {"host", "hosts"} & route.keys():
                route["hosts"] = f"app{number}.test"
    return file | {"name": f"odd{number}"}


@contextlib.contextmanager
def _showing(files: Mapping[str, generated.File], names: Iterable[str]) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        error.add_note("\n".join(f"odd{n}, {name}: {json.dumps(files[name])}" for n, name in enumerate(names)))
        raise


def _leader_refusal(app: control.AppSpec, settings: ProxySettings) -> str:
    contents = {f"{file.kind}/{file.name}": file.content for file in app.files}
    return refusal(sample_proxy(sample_services("default", app.name, app.services), contents), settings)


def refusals_of(
    files: Mapping[str, generated.File], folders: pytest.TempPathFactory, kernel: HostProcess
) -> dict[str, str]:
    """Checks all files. A simulation starts no program, so Envoy sees what the host planned only afterwards. If it
    refuses that, it must also refuse a file when the leader asks, and the others of the batch are tried again."""
    folder = folders.mktemp("keys")  # short, because Envoy checks the length of the paths of its sockets
    with pytest.MonkeyPatch.context() as patch, simulated_cluster(1, folder, hosts=1) as cluster:
        trial, settings = Trial(cluster, patch), proxy_settings(cluster.hosts[0].config)
        batches = list(trial.run(files))
    refused, valid = trial.refused, set[str]()
    for apps, proxy, network in batches:
        with _showing(files, apps):
            own = one_host.DESIRED
            kernel.call("apply", replace(network, config=own.config, local=own.local, hosts=own.hosts))
            assert not kernel.call("firewall_faults")
            shape = re.sub(r'"address": "[^"]*"', "", json.dumps(static_bootstraps(proxy)))
            if shape not in valid and (reason := refusal_of(proxy, settings)):
                by_leader = {name: why for name, app in apps.items() if (why := _leader_refusal(app, settings))}
                assert by_leader, f"deploy accepts what Envoy refuses: {reason}"
                refused |= by_leader | refusals_of({e: files[e] for e in apps if e not in by_leader}, folders, kernel)
            else:
                valid.add(shape)
    print(*(f"{name}: {reason}" for name, reason in refused.items()), sep="\n")  # noqa: T201
    return refused


@pytest.fixture
def kernel(tmp_path: Path) -> Iterator[HostProcess]:
    host = HostProcess(tmp_path, [])
    try:
        host.shell(one_host.UNDERLAY)
        host.start()
        yield host
    finally:
        host.stop()


def test_every_key_alone(tmp_path_factory: pytest.TempPathFactory, kernel: HostProcess) -> None:
    files = {str(key): generated.alone(key) for key in generated.KEYS}
    refused = refusals_of(files, tmp_path_factory, kernel)
    assert len(refused) < len(files) / 20, "too few get past the deploy to show much"


def test_combinations_with_odd_values(tmp_path_factory: pytest.TempPathFactory, kernel: HostProcess) -> None:
    first, _, last = os.environ.get("FILES", f"1..{scaled(100, 600)}").partition("..")
    files = {f"FILES={seed}": generated.combination(seed) for seed in range(int(first), int(last or first) + 1)}
    refused = refusals_of(files, tmp_path_factory, kernel)
    assert len(refused) <= len(files) / 2 + 1, "too few get past the deploy to show much"
