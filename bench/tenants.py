"""Times one tenant's deploy, alone and while another floods the API with calls, deploys and log streams.

A "side" is a system under test, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.fairway_side import IMAGE, FairwaySide
from bench.programs import ROOT, output_of
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from bench.tenants_flood import CHATTY, KINDS
from lab.host import program_folder
from lab.images import ARCHITECTURE, base_root
from lab.layout import LabError
from lab.oci_archive import ImageSettings, archive

RUNS = sized(5, 1)
REPLICAS = 3
RATIO_MAX = 2.0
WARM_UP_SECONDS = sized(5.0, 1.0)
REST_SECONDS = 3.0
FLOOD_END_SECONDS_MAX = 30.0
CALM = "calm"
NOISY = "noisy"

_APP = """
name: {name}
services:
  web:
    image: {image}
    command: [sh, -c, "{command}"]
    stop_grace_period: 0s
    deploy: {{replicas: {replicas}}}
"""
_WRITES_LINES = "while :; do seq 1 10; sleep 0.1; done"


class _Tenants:
    """Runs two tenants on one host. Their commands run on a separate client host, with API tokens."""

    def __init__(self, side: FairwaySide, folder: Path) -> None:
        self._side = side
        self._folder = folder
        self._client = side.lab.client()
        image = folder / "image.tar"
        image.write_bytes(archive(ImageSettings(IMAGE, ("sh",), architecture=ARCHITECTURE), base_root()))
        for tenant in (CALM, NOISY):
            side.fairway("tenant", "create", tenant)
            side.fairway("image", "load", str(image), "--tenant", tenant)
        side.fairway("deploy", self._file(CHATTY, _WRITES_LINES), "--tenant", NOISY)
        self._calm_token = self._token("calm", "--role", "deployer", "--tenant", CALM)

    def deploy_seconds(self, what: str) -> list[float]:
        """Times `fairway deploy` of a new app, from its start until it reports success. `what` labels the output."""
        durations_s = []
        fairway = str(program_folder() / "fairway")
        for _ in range(RUNS):
            started_s = time.monotonic()
            output_of(
                self._command(self._calm_token, CALM, fairway, "deploy", self._file("shop", "sleep 1000000")), "deploy"
            )
            durations_s.append(time.monotonic() - started_s)
            print(f"{what}: {durations_s[-1]:.2f} s", file=sys.stderr, flush=True)
            self._side.fairway("rm", "shop", "--tenant", CALM)
            time.sleep(REST_SECONDS)
        return durations_s

    @contextlib.contextmanager
    def flooded(self) -> Iterator[dict[str, float]]:
        """Floods the API during the block. Afterwards, the yielded dict has the replies per second by kind of flood."""
        rates: dict[str, float] = {}
        with contextlib.ExitStack() as stack:
            floods = {}
            for kind in KINDS:
                token = self._token(kind, "--role", "deployer", "--tenant", NOISY)
                command = self._command(token, NOISY, sys.executable, "-m", "bench.tenants_flood", kind)
                floods[kind] = flood = stack.enter_context(
                    subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT, text=True)
                )
                stack.callback(flood.kill)
            started_s = time.monotonic()
            for kind, flood in floods.items():
                if flood.stdout is None or not flood.stdout.readline():
                    raise LabError(f"the flood of {kind} got no answer")
            time.sleep(WARM_UP_SECONDS)
            yield rates
            for kind, flood in floods.items():
                reply_count = flood.communicate(timeout=FLOOD_END_SECONDS_MAX)[0]
                if flood.returncode:
                    raise LabError(f"the flood of {kind} did not work")
                rates[kind] = int(reply_count) / (time.monotonic() - started_s)

    def _token(self, name: str, *options: str) -> str:
        return self._side.fairway("auth", "token", "create", name, *options, "-q").strip()

    def _command(self, token: str, tenant: str, *arguments: str) -> list[str]:
        variables = {"FAIRWAY_TOKEN": token, "FAIRWAY_TENANT": tenant, "FAIRWAY_CONFIG": str(self._folder / "config")}
        return self._side.lab.command_in(self._client, arguments, variables)

    def _file(self, name: str, command: str) -> str:
        file = self._folder / f"{name}.yaml"
        file.write_text(_APP.format(name=name, command=command, image=IMAGE, replicas=REPLICAS))
        return str(file)


def measure(_sides: Sequence[str]) -> Report:
    """Compares the flooded deploy with the same deploy before and after the flood."""
    with FairwaySide(base_root()) as side, tempfile.TemporaryDirectory(prefix="fairway-bench-") as folder:
        tenants = _Tenants(side, Path(folder))
        alone_s = tenants.deploy_seconds("alone")
        with tenants.flooded() as rates:
            flooded_s = tenants.deploy_seconds("flooded")
        time.sleep(WARM_UP_SECONDS)
        alone_s += tenants.deploy_seconds("alone")
    report = Report("tenants", f"A deploy of {REPLICAS} tasks while another tenant floods the API, one host")
    ratio = quotient(flooded_s, alone_s)
    met = ratio is not None and ratio <= RATIO_MAX
    report.rows.append(
        Row("flooded", "s", flooded_s, "alone", alone_s, "flooded / alone", ratio, f"at most {RATIO_MAX:g}", met)
    )
    report.notes.append("Answers a second to the flood: " + ", ".join(f"{kind} {rates[kind]:.1f}" for kind in rates))
    report.notes.append("Threads of the flood: " + ", ".join(f"{kind} {count}" for kind, (_, count) in KINDS.items()))
    return report
