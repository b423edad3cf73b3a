"""Real servers that receive the alerts and logs of a lab."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.daemon.monitoring.webhooks import servers
from tests.system.cluster import Cluster

Heard = Callable[[str], list[str]]

SYSLOG_RECEIVER = """
import socket, sys
channel = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
channel.bind("/run/test-of-logging")
while True:
    sys.stdout.buffer.write(channel.recv(65536) + b"\\n")
    sys.stdout.flush()
"""


@contextlib.contextmanager
def receivers(cluster: Cluster, folder: Path, *options: str) -> Iterator[Heard]:
    """The webhooks "chat" and "mail", with servers in the client's namespace. Gives the texts that one has got."""
    client, got = cluster.lab.client(), folder / "got"
    address = cluster.lab.address(client)

    def heard(name: str) -> list[str]:
        return [each["text"] for each in map(json.loads, got.read_text().split("\n")[:-1]) if each["to"] == name]

    with got.open("w") as output:
        command = [sys.executable, "-P", servers.__file__, address, str(folder)]
        process = cluster.lab.popen(client, command, stdin=subprocess.PIPE, stdout=output)
    with process:
        try:
            cluster.wait(lambda: bool(heard("ca")), "the servers listen")
            url = f"http://{address}:{servers.HTTP_PORT}/chat"
            cluster.fairway("webhook", "create", "chat", "--type", "slack", "--url", url, *options)
            cluster.fairway(
                *("webhook", "create", "mail", "--type", "email", "--url", f"smtp://{address}:{servers.SMTP_PORT}"),
                *("--from", "fairway@example.com", "--to", "ops@example.com", f"--ca={heard('ca')[0]}"),
                *("--user", servers.USER, "--password", "-", *options),
                text_in=f"{servers.PASSWORD}\n",
            )
            yield heard
        finally:
            process.kill()
            cluster.fairway("webhook", "rm", "chat", "mail", ok=False)
