"""Compares fetching a 200 MB image to three hosts at once with a parallel `ctr content fetch` on each.

The source is Debian's docker-registry, and all hosts share this machine's CPUs and disk. The registry's log shows how
much was read from it. Fairway reads each blob from the registry once, and the hosts pass it on to each other over
mutual TLS. A "side" is a system under test, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import grpc

from bench.calm import wait_quiet
from bench.fairway_side import make_lab
from bench.programs import ROOT, output_of
from bench.pull import LAYER_BYTES, LAYERS, Registry, fill, registry, require_skopeo
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from lab.cluster import Lab
from lab.layout import LabError
from proto import control_pb2, control_pb2_grpc

RUNS = sized(3, 1)
HOSTS = 3
PORT = 5000
SECONDS_MAX = 120.0
POLL_SECONDS = 0.1  # each poll costs the leader CPU
RATIO_MIN = 1.5  # ctr's time / Fairway's
READ_MAX = 1.01  # bytes read from the registry / the image's size: each blob once, plus HTTP overhead


def measure(_sides: Sequence[str]) -> Report:
    """Alternates the sides. Each run begins without the image on any host."""
    require_skopeo()
    seconds: dict[str, list[float]] = {"fairway": [], "ctr": []}
    read_mb: dict[str, list[float]] = {"fairway": [], "ctr": []}
    lab = make_lab(HOSTS, build=ROOT)
    folder = Path(tempfile.mkdtemp(prefix="fairway-bench-"))
    try:
        lab.client("registry")

        def in_registry_host(argv: Sequence[str]) -> list[str]:
            return lab.command_in("registry", argv)

        with registry(folder / "registry", f"{lab.address('registry')}:{PORT}", in_registry_host) as source:
            image = fill(source.address, folder, in_registry_host)
            cluster = _Cluster(lab, image, source)
            for run in range(RUNS):
                for name, fetch in (("fairway", cluster.fairway), ("ctr", cluster.ctr)):
                    wait_quiet()
                    bytes_before = source.blob_bytes()
                    seconds[name].append(fetch())
                    read_mb[name].append((source.blob_bytes() - bytes_before) / 1e6)
                    summary = f"{seconds[name][-1]:.2f} s, {read_mb[name][-1]:.0f} MB out of the registry"
                    print(f"run {run + 1} of {RUNS}: {name}: {summary}", file=sys.stderr, flush=True)
    finally:
        lab.down()
        shutil.rmtree(folder)
    size_mb = LAYERS * LAYER_BYTES / 1e6
    ratio = quotient(seconds["ctr"], seconds["fairway"])
    is_read_once = max(read_mb["fairway"]) <= READ_MAX * size_mb
    return Report(
        "fetch",
        f"an image of {LAYERS * LAYER_BYTES >> 20} MB and {LAYERS} layers on {HOSTS} hosts",
        [
            Row(
                "until all hosts hold it",
                "s",
                seconds["fairway"],
                "ctr",
                seconds["ctr"],
                "ctr's time / Fairway's",
                ratio,
                f"at least {RATIO_MIN:g}",
                None if ratio is None else ratio >= RATIO_MIN,
            ),
            Row(
                "read from the registry",
                "MB",
                read_mb["fairway"],
                "ctr",
                read_mb["ctr"],
                "ctr's / Fairway's",
                quotient(read_mb["ctr"], read_mb["fairway"]),
                f"once, {size_mb:.0f} MB",
                is_read_once,
            ),
        ],
        ["ctr content fetch on each host at the same time; both without unpacking"],
    )


class _Cluster:
    def __init__(self, lab: Lab, image: str, source: Registry) -> None:
        self._lab = lab
        self._image = image
        channel = grpc.insecure_channel(f"unix:{lab.socket('host-1')}")
        self._control = control_pb2_grpc.ControlStub(channel)
        request = control_pb2.UpdateRegistryRequest(registry=source.address, insecure=True)
        self._control.UpdateRegistry(request)

    def fairway(self) -> float:
        started_s = time.monotonic()
        request = control_pb2.PullImageRequest(image=self._image, refresh=True)
        for _ in self._control.PullImage(request, timeout=SECONDS_MAX):
            pass
        while self._count_hosts_with_image() < HOSTS:
            if time.monotonic() - started_s > SECONDS_MAX:
                raise LabError(f"after {SECONDS_MAX:.0f} s {self._count_hosts_with_image()} hosts have the image")
            time.sleep(POLL_SECONDS)
        elapsed_s = time.monotonic() - started_s
        self._control.RemoveImage(control_pb2.RemoveImageRequest(image=self._image))
        for host in self._lab.hosts():  # the hosts would otherwise remove it a minute later
            output_of(self._ctr(host, "fairway", "image", "rm", "--sync", self._image), "ctr image rm")
        return elapsed_s

    def _count_hosts_with_image(self) -> int:
        images = self._control.ListImages(control_pb2.ListImagesRequest()).images
        return max((len(image.node_ids) for image in images if image.meta.name == self._image), default=0)

    def ctr(self) -> float:
        started_s = time.monotonic()
        processes = [
            subprocess.Popen(
                self._ctr(host, "peer", "content", "fetch", "--plain-http", self._image), stdout=subprocess.DEVNULL
            )
            for host in self._lab.hosts()
        ]
        codes = [process.wait(SECONDS_MAX) for process in processes]
        if any(codes):
            raise LabError("ctr content fetch failed")
        elapsed_s = time.monotonic() - started_s
        for host in self._lab.hosts():
            output_of(self._ctr(host, "peer", "image", "rm", "--sync", self._image), "ctr image rm")
        return elapsed_s

    def _ctr(self, host: str, namespace: str, *arguments: str) -> list[str]:
        return self._lab.command_in(host, ["ctr", "-n", namespace, *arguments])
