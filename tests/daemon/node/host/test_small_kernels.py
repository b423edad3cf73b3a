"""What `fairway host check` says on a kernel such as a Raspberry Pi's."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from daemon.monitoring.health.topics.machine import HostFacts, host_findings
from daemon.node.host.facts import proxy_error
from net.proxy.process import program_of
from runtime import cgroups, features


def test_an_envoy_that_aborts_is_reported(tmp_path: Path) -> None:
    (program := tmp_path / "envoy").write_text("#!/bin/sh\necho 'MmapAligned() failed' >&2; exit 134\n")
    program.chmod(0o755)
    [finding] = host_findings(HostFacts(proxy_error=proxy_error(program), in_cluster=False))
    assert "MmapAligned() failed" in finding.message and "48-bit" in finding.advice
    assert "No such file" in proxy_error(tmp_path / "missing")
    assert proxy_error(program_of("")) == ""


def test_a_memory_controller_that_is_off_comes_with_its_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    found = SimpleNamespace(version="v2", controllers=set(cgroups.NEEDED_CONTROLLERS) - {"memory"})
    monkeypatch.setattr(cgroups, "detect", lambda: found)
    [missing] = features.missing_controllers()
    assert "cgroup_enable=memory" in missing
