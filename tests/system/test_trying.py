"""`check --try` on a host without a cluster."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from lab import formation, images
from tests.system.conftest import make_lab

pytestmark = [pytest.mark.lab, pytest.mark.release]


def test_it_runs_an_app_reports_and_leaves_the_host_as_it_was(tmp_path: Path) -> None:
    with make_lab(1, form=False) as lab:
        formation.wait_for_daemon(lab.socket("host-1"), "host-1", lambda: None)
        command = ["fairway", "check", "--try", "--image", str(images.build("busybox")), "-o", "json"]
        done = lab.run_in("host-1", command, check=False, timeout_seconds=300)
        assert done.returncode == 0, done.stdout + done.stderr
        report = json.loads(done.stdout)
        assert "serve a route on 127.0.0.1" in [each["step"] for each in report["steps"]] and report["host"]["kernel"]
        assert json.loads(lab.run_in("host-1", ["fairway", "status", "-o", "json"]).stdout)["cluster"] is None
        assert not lab.run_in("host-1", ["ctr", "-n", "fairway", "containers", "ls", "-q"]).stdout

        absent = ["fairway", "check", "--try", "--image", "127.0.0.1:1/busybox", "-o", "json"]
        steps = json.loads(lab.run_in("host-1", absent, check=False).stdout)["steps"]
        assert [each["step"] for each in steps if each["problem"]] == ["get the image"]

        hang_up = "until grep -qs 'run a task' said; do sleep 0.1; done; kill -HUP $!; wait"
        lab.run_in("host-1", ["sh", "-c", f"cd {tmp_path}; {shlex.join(command)} 2>said & {hang_up}"])
        lab.run_in("host-1", ["fairway", "init", "--no-context"])
