"""Programs that ask a service who answers, and the checks that use them."""

from __future__ import annotations

from tests.system.cluster import Cluster, run_in_task

WEB = """
    image: shop-api:1
    expose: ["8000"]
    stop_grace_period: 1s
"""
GET = "import sys, urllib.request as r; sys.stdout.write(r.urlopen(sys.argv[1], timeout=2).read().decode())"
PROBE = """
import sys, threading, urllib.request
answered = set()
def ask(host):
    try:
        if urllib.request.urlopen(f"http://{host}:8000/healthz", timeout=1).read() == b"ok\\n":
            answered.add(host)
    except OSError:
        pass
asking = [threading.Thread(target=ask, args=(host,)) for host in sys.argv[1:]]
for thread in asking:
    thread.start()
for thread in asking:
    thread.join()
print(*(host for host in sys.argv[1:] if host in answered))
"""
WHO = """
services:
  who:
    image: static-web:1
    init: true
    stop_grace_period: 1s
    ports: ["%d:8000"]
    entrypoint: ["sh", "-c"]
    command:
      - |
        mkdir -p /tmp/www/cgi-bin
        cd /tmp/www/cgi-bin
        printf '#!/bin/sh\\nprintf "Content-Type: text/plain\\\\n\\\\n"\\necho "$$REMOTE_ADDR"\\n' > who
        chmod +x who
        exec httpd -f -p 8000 -h /tmp/www
"""


def reached(cluster: Cluster, task: str, *hosts: str) -> list[str]:
    """Those of `hosts` (names or addresses) of which a task gets http://HOST:8000/healthz."""
    return run_in_task(cluster, task, "python3", "-c", PROBE, *hosts).split()
