"""Compares pulling and unpacking a 200 MB image of 10 layers into containerd with `ctr image pull` and skopeo.

The source is Debian's docker-registry, and skopeo stores the image without unpacking it. The registry, containerd and
all clients share this machine's CPUs, so the benchmark compares each client's work for the same bytes, not a network.
For Fairway, a separate process runs the same pull code as the cluster's leader. A "side" is a system under test.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import os
import random
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.calm import wait_quiet
from bench.programs import containerd, output_of, running, wait
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from lab import debian_packages
from lab.layout import LabError

RUNS = sized(5, 1)
LAYERS = sized(10, 2)
LAYER_BYTES = sized(20 << 20, 1 << 20)
BAR = 1.0  # upper limit for Fairway's time / ctr's
Within = Callable[[Sequence[str]], list[str]]  # wraps a command so that it runs in another network namespace
_MEDIA_TYPE_PREFIX = "application/vnd.oci.image."


def measure(_sides: Sequence[str]) -> Report:
    """Alternates the sides. Each run begins without the image in containerd."""
    seconds: dict[str, list[float]] = {"fairway": [], "ctr": [], "skopeo": []}
    require_skopeo()
    with tempfile.TemporaryDirectory(prefix="fairway-bench-") as name:
        folder = Path(name)
        with registry(folder / "registry", _free_address()) as source, containerd(folder / "containerd") as socket_path:
            image = fill(source.address, folder)
            for run in range(RUNS):
                wait_quiet()
                seconds["fairway"].append(_fairway(socket_path, image))
                wait_quiet()
                seconds["ctr"].append(_ctr(socket_path, image))
                target = folder / f"copy-{run}"
                wait_quiet()
                started_s = time.monotonic()
                output_of(_skopeo(f"docker://{image}", f"oci:{target}:1", "--src-tls-verify=false"), "skopeo")
                seconds["skopeo"].append(time.monotonic() - started_s)
                shutil.rmtree(target)
    size = f"{LAYERS * LAYER_BYTES >> 20} MB, {LAYERS} layers"
    ratio = statistics.median(seconds["fairway"]) / statistics.median(seconds["ctr"])
    return Report(
        "pull",
        "from the registry into containerd",
        [
            Row(
                f"{size}, unpacked",
                "s",
                seconds["fairway"],
                "ctr",
                seconds["ctr"],
                "ctr's time / Fairway's",
                quotient(seconds["ctr"], seconds["fairway"]),
                "no slower than ctr",
                ratio <= BAR,
            ),
            Row(
                f"{size}, skopeo does not unpack",
                "s",
                seconds["fairway"],
                "skopeo",
                seconds["skopeo"],
                "skopeo's time / Fairway's",
                quotient(seconds["skopeo"], seconds["fairway"]),
            ),
        ],
        ["the start of ctr's process is part of its time; Fairway's begins with the request to a daemon that runs"],
    )


def require_skopeo() -> None:
    """Raises LabError unless skopeo is installed."""
    if shutil.which("skopeo") is None:
        raise LabError("skopeo fills the registry and is a peer: apt-get install skopeo")


@dataclass(frozen=True)
class Registry:
    """Holds the address and the access log of a docker-registry."""

    address: str
    log: Path

    def blob_bytes(self) -> int:
        """Returns how many bytes of blobs it has sent so far."""
        blob_sizes = re.findall(r'"GET /v2/\S+/blobs/\S+ HTTP/1.1" 20\d (\d+)', self.log.read_text(errors="replace"))
        return sum(map(int, blob_sizes))


@contextlib.contextmanager
def registry(folder: Path, address: str, within: Within = list) -> Iterator[Registry]:
    """Runs Debian's registry over plain HTTP. `within` wraps a command to run in the registry's network."""
    folder.mkdir()
    config = {
        "version": "0.1",
        "log": {"level": "warn", "accesslog": {"disabled": False}},
        "storage": {"filesystem": {"rootdirectory": str(folder / "data")}},
        "http": {"addr": address},
    }
    (folder / "config.json").write_text(json.dumps(config))
    package = debian_packages.unpack_packages("docker-registry", ["docker-registry"], with_libraries=False)
    argv = [str(package / "usr/bin/docker-registry"), "serve", str(folder / "config.json")]
    host, _, port = address.rpartition(":")
    port_probe = within(["bash", "-c", f"</dev/tcp/{host}/{port}"])
    with running(within(argv), folder / "log"):
        wait(lambda: subprocess.run(port_probe, stderr=subprocess.DEVNULL, check=False).returncode == 0, "it listens")
        yield Registry(address, folder / "log")


def fill(address: str, folder: Path, within: Within = list) -> str:
    """Pushes the image to the registry, and returns its name."""
    image = f"{address}/bench/pull:1"
    archive = _archive(folder / "image.tar")
    argv = _skopeo(f"oci-archive:{archive}", f"docker://{image}", "--dest-tls-verify=false")
    output_of(within(argv), "skopeo")
    archive.unlink()
    return image


def _free_address() -> str:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


def _skopeo(source: str, target: str, *options: str) -> list[str]:
    return ["skopeo", "--insecure-policy", "copy", "-q", *options, source, target]


def _fairway(socket_path: Path, image: str) -> float:
    text = output_of([sys.executable, "-m", "bench.pull_side", str(socket_path), image], "Fairway's side")
    return float(text)


def _ctr(socket_path: Path, image: str) -> float:
    ctr = ["ctr", "-a", str(socket_path), "-n", "ctr"]
    started_s = time.monotonic()
    output_of([*ctr, "image", "pull", "--plain-http", image], "ctr image pull")
    elapsed_s = time.monotonic() - started_s
    output_of([*ctr, "image", "rm", "--sync", image], "ctr image rm")
    return elapsed_s


def _archive(path: Path) -> Path:
    """Writes an OCI archive. Half of the data in its layers is incompressible."""
    layers = [_layer(number) for number in range(LAYERS)]
    config = json.dumps(
        {
            "architecture": "arm64" if os.uname().machine == "aarch64" else "amd64",
            "os": "linux",
            "config": {},
            "rootfs": {"type": "layers", "diff_ids": [_digest(layer) for layer in layers]},
        }
    ).encode()
    manifest = json.dumps(
        {
            "schemaVersion": 2,
            "mediaType": f"{_MEDIA_TYPE_PREFIX}manifest.v1+json",
            "config": _descriptor("config.v1+json", config),
            "layers": [_descriptor("layer.v1.tar", layer) for layer in layers],
        }
    ).encode()
    index = json.dumps({"schemaVersion": 2, "manifests": [_descriptor("manifest.v1+json", manifest)]}).encode()
    members = {"oci-layout": b'{"imageLayoutVersion":"1.0.0"}', "index.json": index}
    members |= {f"blobs/{_digest(data).replace(':', '/')}": data for data in (*layers, config, manifest)}
    with tarfile.open(path, "w") as tar:
        for name, data in members.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    return path


def _layer(number: int) -> bytes:
    """Returns a layer that compresses to about LAYER_BYTES. Each file has 1 MiB of random bytes and 1 MiB of zeros."""
    rng = random.Random(number)
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for file in range(LAYER_BYTES >> 20):
            entry = tarfile.TarInfo(f"layer-{number}/file-{file}")
            data = rng.randbytes(1 << 20) + b"\0" * (1 << 20)
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    return buffer.getvalue()


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def _descriptor(kind: str, data: bytes) -> dict[str, object]:
    return {"mediaType": f"{_MEDIA_TYPE_PREFIX}{kind}", "digest": _digest(data), "size": len(data)}
