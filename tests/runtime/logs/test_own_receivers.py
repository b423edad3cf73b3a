"""Without the permission, logs are not sent to a name that resolves to the task's own host."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from daemon.agent.tasks.permissions import HostGuard
from proto import objects_pb2 as objects
from proto.host_pb2 import LogLine
from proto.rules import log_receivers
from runtime.logs import receivers
from runtime.logs.sending import sender_to
from runtime.model import ContainerRequest
from tests.runtime.conftest import until
from tests.runtime.log_receivers import datagram_server, otlp_server, stream_server

WAYS: dict[str, tuple[str, str, Any]] = {
    "tcp": ("syslog", "syslog-address", lambda: stream_server("syslog")),
    "udp": ("syslog", "syslog-address", lambda: datagram_server(("127.0.0.1", 0))),
    "http": ("otlp", "otlp-endpoint", otlp_server),
}


@pytest.mark.parametrize("scheme", WAYS)
def test_the_resolved_address_is_checked(scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    driver, key, server = WAYS[scheme]

    async def send(port: int) -> None:
        logging = objects.Logging(driver=log_receivers.DRIVERS[driver], options={key: f"{scheme}://localhost:{port}"})
        spec = objects.ContainerSpec(logging=logging)
        request = ContainerRequest("t", "", spec, objects.Resources(), own_log_receiver=False)
        receivers.keep(tmp_path, receivers.from_request(request, "t", "host"))
        sender = sender_to(receivers.load_saved(tmp_path), trio.CapacityLimiter(1))
        try:
            await sender.send([LogLine(unix_ns=1, text=b"one")])
        finally:
            await sender.close()

    with server() as (address, received):
        port = address if isinstance(address, int) else address[1]
        with pytest.raises(OSError, match=f"fairway allow log-receiver {scheme}://localhost:{port}"):
            trio.run(send, port)
        assert not (received.lines or received.records)
        # Now the server stands for another machine.
        monkeypatch.setattr("runtime.logs.sending.reaches_this_host", lambda _: False)
        trio.run(send, port)
        trio.run(until, lambda: received.lines or received.records)


@pytest.mark.root
def test_the_kernel_knows_every_address_of_the_host() -> None:
    """Only looks up routes, in a namespace of its own."""
    own = ["192.0.2.1", "192.0.2.5", "::ffff:192.0.2.1", "192.0.2.255", "2001:db8::1", "127.9.9.9", "::"]
    others = ["192.0.2.2", "2001:db8::2", "198.51.100.1"]
    setup = (
        "ip link set lo up; ip link add v0 type veth peer v1; ip link set v0 up; ip link set v1 up; "
        "ip address add 192.0.2.1/24 dev v0; ip address add 192.0.2.5/24 dev v0; "
        "ip address add 2001:db8::1/64 dev v0 nodad; "
        'until ip -6 route show table local | grep -q 2001:db8::1; do sleep 0.01; done; exec "$@"'
    )
    code = "import sys; from proto.process.own_addresses import *; print(*filter(reaches_this_host, sys.argv[1:]))"
    command = ["unshare", "--net", "sh", "-ec", setup, "sh", sys.executable, "-c", code, *own, *others]
    assert subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout.split() == own


def test_the_limit_and_its_exceptions_decide() -> None:
    task, cluster = objects.Task(), objects.Cluster()
    task.spec.container.logging.driver = objects.Logging.DRIVER_SYSLOG
    task.spec.container.logging.options["syslog-address"] = "tcp://logs.example"
    guard = HostGuard(SimpleNamespace(cluster=cluster), objects.HostPermissions())
    assert guard.own_log_receiver(task)
    cluster.permissions.add(kind="KIND_LOG_RECEIVER", limit=True)
    assert not guard.own_log_receiver(task)
    cluster.permissions.add(kind="KIND_LOG_RECEIVER", value="tcp://logs.example:514")
    assert guard.own_log_receiver(task)
