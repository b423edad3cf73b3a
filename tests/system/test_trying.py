"""`check --try` on a host without a cluster."""

from __future__ import annotations

import json

import pytest

from lab import formation, images
from tests.system.conftest import make_lab

pytestmark = [pytest.mark.lab, pytest.mark.release]


def test_it_runs_an_app_reports_and_leaves_the_host_as_it_was() -> None:
    with make_lab(1, form=False) as lab:
        formation.wait_for_daemon(lab.socket("host-1"), "host-1", lambda: None)
        command = ["fairway", "check", "--try", "--image", str(images.build("busybox")), "-o", "json"]
        done = lab.run_in("host-1", command, check=False, timeout_seconds=300)
        assert done.returncode == 0, done.stdout + done.stderr
        report = json.loads(done.stdout)
        assert "serve a route" in [each["step"] for each in report["steps"]] and report["host"]["kernel"]
        assert json.loads(lab.run_in("host-1", ["fairway", "status", "-o", "json"]).stdout)["cluster"] is None
        assert not lab.run_in("host-1", ["ctr", "-n", "fairway", "containers", "ls", "-q"]).stdout
        lab.run_in("host-1", ["fairway", "init", "--no-context"])
