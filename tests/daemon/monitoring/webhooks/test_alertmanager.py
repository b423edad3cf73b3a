"""Alerts go to Debian's Alertmanager."""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from proto.process import clock
from tests.daemon.monitoring.webhooks.servers import free_port
from tests.daemon.monitoring.webhooks.voter import Leader, alert

pytestmark = pytest.mark.root


@contextlib.contextmanager
def alertmanager(folder: Path, port: int) -> Iterator[None]:
    (config := folder / "config.yaml").write_text("route: {receiver: none}\nreceivers: [{name: none}]\n")
    options = (f"--config.file={config}", f"--storage.path={folder}", f"--web.listen-address=127.0.0.1:{port}")
    with subprocess.Popen(["prometheus-alertmanager", *options, "--cluster.listen-address="]) as process:
        try:
            until_s = time.monotonic() + 60
            while True:
                with contextlib.suppress(httpx.TransportError):
                    httpx.get(f"http://127.0.0.1:{port}/-/ready", trust_env=False)
                    break
                assert process.poll() is None and time.monotonic() < until_s
                time.sleep(0.05)
            yield
        finally:
            process.kill()


def test_alertmanager_follows_an_alert_also_across_its_own_restart(tmp_path: Path) -> None:
    leader, port = Leader(), free_port()
    webhook = leader.webhook(f"http://127.0.0.1:{port}", type="TYPE_ALERTMANAGER")
    fields = {"since_unix_ms": clock.unix_ms() - 60_000, "log_lines": ['a "b"', "{{ .c }}"]}

    def active(repeat: bool = False) -> list[Any]:
        for message in leader.take(webhook, repeat):
            assert not leader.deliver(webhook, message).problem
        return list(httpx.get(f"http://127.0.0.1:{port}/api/v2/alerts", trust_env=False).json())

    with alertmanager(tmp_path, port):
        leader.put(alert(**fields))
        (got,) = active()
        assert got["labels"].items() >= {"alertname": "host-down", "subject": "host-2", "severity": "warning"}.items()
        assert got["annotations"] == {"summary": "it is broken", "logs": 'a "b"\n{{ .c }}'}
    with alertmanager(tmp_path, port):
        assert not active() and len(active(repeat=True)) == 1
        leader.put(alert(severity="ALERT_SEVERITY_CRITICAL", **fields))
        assert [each["labels"]["severity"] for each in active()] == ["critical"]
        leader.put(alert(state="STATE_RESOLVED", resolved_unix_ms=clock.unix_ms() - 1, **fields))
        assert not active() and not active(repeat=True)
