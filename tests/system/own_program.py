"""Another program that runs on a host beside Fairway."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator

from tests.system.cluster import Cluster

OWN_PROGRAM = """
import os, socket, sys, threading
threading.Thread(target=lambda: os._exit(len(sys.stdin.read()))).start()  # ends with its input
with socket.create_server(("::", int(sys.argv[1])), family=socket.AF_INET6, dualstack_ipv6=True) as server:
    print("listens", flush=True)
    while True:
        server.accept()[0].sendall(b"the host's own")
"""


@contextlib.contextmanager
def own_program(cluster: Cluster, host: str, port: int, program: str = OWN_PROGRAM) -> Iterator[None]:
    """A program of the host that listens at all addresses, as sshd does."""
    command = [sys.executable, "-c", program, str(port)]
    process = cluster.lab.popen(host, command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout and process.stdout.readline() == "listens\n"
        yield
    finally:
        process.communicate()
