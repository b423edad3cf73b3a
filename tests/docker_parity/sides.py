"""Runs the cases on a Docker host of its own and on a Fairway lab, and collects what each container reports."""

from __future__ import annotations

import hashlib
import io
import json
import shlex
import tarfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from bench.dockerd import Dockerd
from bench.programs import output_of, wait
from lab import images
from lab.cluster import Lab
from tests.docker_parity.cases import APP, CASES, HERE, IMAGE, Case, project
from tests.system.cluster import Cluster
from tests.system.conftest import unique_name

STACK = "stack"
REPORT_SECONDS_MAX = 90.0
END = "end: of the report"
_CONFIG = {"Entrypoint": ["/probe"], "Cmd": ["from", "the image"], "Env": ["PATH=/usr/bin", "FROM_IMAGE=yes"]}
# The second image says all that a service can override.
_IMAGES: Mapping[str, Mapping[str, Any]] = {
    IMAGE: _CONFIG,
    "probe:opinions": {
        **_CONFIG,
        "Env": ["PATH=/usr/bin", "HOME=/from-image", "TERM=vt100", "HOSTNAME=from-image"],
        "User": "app",
        "WorkingDir": "/srv",
        "StopSignal": "SIGQUIT",
        "Volumes": {"/filled": {}},
        "Healthcheck": {"Test": ["CMD-SHELL", "echo image >/tmp/checked"], "Interval": 10**9},
    },
}
_NEVER = ("--pull", "never")


def write_images(folder: Path) -> None:
    root = images.base_root()
    root.add_text("probe", (HERE / "probe.sh").read_text(), 0o755)
    root.add_text("etc/passwd", "root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n")
    root.add_text("etc/group", "root:x:0:\nwheel:x:10:root\naudio:x:29:app\nvideo:x:44:\napp:x:1001:\n")
    root.add_text("filled/file", "from the image\n")
    root.folders |= {"srv": 0o755, "private": 0o750}
    for case in CASES:
        root.add_text(f"cases/{case.name}", case.run)
    layer = root.layer()
    for number, (name, config) in enumerate(_IMAGES.items()):
        write_image(folder / f"image-{number}.tar", name, config, layer)


def write_image(archive: Path, name: str, config: Mapping[str, Any], layer: bytes) -> None:
    """Writes it in the format of `docker save`."""
    layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    whole = {"architecture": images.ARCHITECTURE, "os": "linux", "config": config, "rootfs": layers}
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    files = {"manifest.json": json.dumps(manifest).encode(), "config.json": json.dumps(whole).encode()}
    with tarfile.open(archive, "w") as tar:
        for path, content in {**files, "layer.tar": layer}.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))


def write_files(folder: Path) -> None:
    """The two projects, and what they read."""
    (folder / f"{APP}.json").write_text(json.dumps(project(stack=False)))
    (folder / f"{STACK}.json").write_text(json.dumps(project(stack=True)))
    refusal = {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}
    (folder / "seccomp.json").write_text(json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [refusal]}))
    (folder / "secret.txt").write_text("a secret\n")


def on_docker(folder: Path, compose: Path) -> dict[str, str]:
    """Case -> its report."""
    with Dockerd("host-1") as host:
        host.connect(None, ("10.98.0.1/24", ""))
        host.docker("swarm", "init", "--advertise-addr", "10.98.0.1")
        for archive in folder.glob("image-*.tar"):
            host.docker("load", "-i", str(archive))
        up = [str(compose), "-p", APP, "-f", str(folder / f"{APP}.json"), "--progress", "quiet", "up", "-d", *_NEVER]
        output_of(up, "`docker-compose up`", host.environment)
        host.docker("stack", "deploy", "--resolve-image", "never", "-c", str(folder / f"{STACK}.json"), STACK)

        def containers(case: Case) -> list[str]:
            swarm, plain = f"swarm.service.name={STACK}_{case.name}", f"compose.service={case.name}"
            return host.docker("ps", "-aq", "-f", f"label=com.docker.{swarm if case.stack else plain}").split()

        return _reports(
            lambda case: "".join(host.docker("logs", each) for each in containers(case)),
            lambda case: host.docker("stop", *containers(case)),
        )


def on_fairway(folder: Path) -> dict[str, str]:
    """Case -> its report."""
    with Lab.make(unique_name(), 1, host_cpu_millis=64_000) as lab:
        cluster = Cluster(lab, folder)
        for archive in folder.glob("image-*.tar"):
            cluster.fairway("image", "load", str(archive))
        for app in (APP, STACK):
            deploy = ("deploy", "-p", app, "-f", str(folder / f"{app}.json"), "--detach", *_NEVER)
            refused = cluster.fairway(*deploy, ok=False)
            for line in refused.stderr.splitlines():
                if line.startswith("  fairway allow "):
                    cluster.fairway(*shlex.split(line)[1:])
            cluster.fairway(*deploy)

        def service(case: Case) -> str:
            return f"{STACK if case.stack else APP}/{case.name}"

        def logs(case: Case) -> str:
            lines = cluster.fairway("logs", service(case), "-o", "json", ok=False).stdout.splitlines()
            return "\n".join(json.loads(line)["text"] for line in lines)

        return _reports(logs, lambda case: cluster.fairway("restart", service(case), "--detach"))


def _reports(logs: Callable[[Case], str], stop: Callable[[Case], object]) -> dict[str, str]:
    def read(case: Case, last: str) -> str:
        count = case.service.get("deploy", {}).get("replicas", 1)
        wait(lambda: logs(case).count(last) >= count, f"{case.name} prints {last!r}", REPORT_SECONDS_MAX, 0.5)
        return logs(case)

    found = {case.name: read(case, END) for case in CASES}
    for case in CASES:
        if case.stops:
            stop(case)
            found[case.name] = read(case, "signal:")
    return found
