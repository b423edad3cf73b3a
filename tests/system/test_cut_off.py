"""A site behind a link that fails, on real hosts. tests/simulated/test_cut_off.py has the variants."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab

pytestmark = [pytest.mark.lab, pytest.mark.release]

SECRET = "correct-horse-battery-staple"
APP = """
name: shop
services:
  db:
    image: static-web:1
    init: true
    command:
      - sh
      - -c
      - >-
        echo boot >> /plain/boots; echo boot >> /sized/boots; mkdir /tmp/www;
        cat /run/secrets/token /page.txt /plain/boots /sized/boots > /tmp/www/index.html;
        exec httpd -f -p 8000 -h /tmp/www
    ports: ["8001:8000"]
    secrets: [token]
    volumes: ["plain:/plain", "sized:/sized", "./page.txt:/page.txt:ro"]
    deploy: {placement: {constraints: [node.hostname == host-4]}}
    x-fairway: {on_disconnect: keep}
  web:
    image: static-web:1
    init: true
    command: [sh, -c, "mkdir /tmp/www; hostname > /tmp/www/index.html; exec httpd -f -p 8000 -h /tmp/www"]
    hostname: "{{.Node.Hostname}}"
    ports: ["8002:8000"]
    depends_on: [db]
    x-fairway:
      on_disconnect: keep
      replicas_per_zone: {east: 1, edge: 2}
      http: {port: 8000, routes: [{hosts: shop.test, tls: cluster}]}
secrets:
  token: {file: ./token}
volumes:
  plain:
  sized: {driver: image, x-fairway: {size: 64m, filesystem: ext4}}
"""
EDGE = {"host-3", "host-4"}
REQUESTS = 16


def test_a_site_that_is_cut_off_serves_through_a_reboot_and_nothing_restarts_on_its_return(tmp_path: Path) -> None:
    with make_lab(sites="east=public,west=public,edge=home:2", delay_ms=0) as lab:
        try:
            _cut_reboot_and_return(Cluster(lab, tmp_path))
        finally:
            keep_logs(lab)


def _cut_reboot_and_return(cluster: Cluster) -> None:
    lab = cluster.lab

    def get(host: str, port: int, count: int = REQUESTS) -> set[str]:
        """The answers to so many connections. Raises LabError where one fails."""
        url = f"{'https' if port == 443 else 'http'}://shop.test:{port}/"
        place = f"shop.test:{port}:{lab.address(host)}"
        curl = ["curl", "-sSfk", "-m", "1", "--fail-early", "--noproxy", "*", "-H", "Connection: close"]
        return set(lab.run_in(host, [*curl, "--resolve", place, *[url] * count]).stdout.split())

    def containers() -> dict[str, tuple[int, int]]:
        return {
            task["meta"]["id"]: (task["status"]["pid"], task["status"]["host_restarts"]) for task in cluster.tasks()
        }

    def processes(host: str) -> str:
        return lab.run_in(host, ["pgrep", "-f", "^httpd"]).stdout

    (cluster.folder / "token").write_text(f"{SECRET}\n")
    (cluster.folder / "page.txt").write_text("shipped\n")
    cluster.load_image("static-web")
    cluster.deploy(APP)
    cluster.wait(lambda: all(get(host, 443) for host in EDGE), "the route is served")
    before = containers()

    lab.cut("edge")
    cluster.wait(lambda: get("host-3", 8002) == get("host-3", 443) == EDGE, "the site uses only its own tasks")
    cluster.wait(lambda: get("host-2", 8002) == {"host-1"}, "the others use only theirs")
    lab.kill("host-4")
    cluster.wait(lambda: get("host-3", 8002) == {"host-3"}, "the host without power gets no traffic")
    lab.start("host-4")
    for host in sorted(EDGE):
        cluster.wait(lambda: get(host, 8002) == get(host, 443) == EDGE, f"{host} uses both again")  # noqa: B023
    assert get("host-3", 8001) == {SECRET, "shipped", "boot"}
    counted = lab.run_in("host-3", ["curl", "-sSf", "--noproxy", "*", f"http://{lab.address('host-3')}:8001/"])
    assert counted.stdout.count("boot") == 4
    assert lab.run_in("host-4", ["grep", "-rlD", "skip", SECRET, "/var/lib/fairway"], check=False).stdout == ""
    running = [processes(host) for host in sorted(EDGE)]
    assert all(running)

    lab.heal()
    cluster.wait(
        lambda: cluster.ready("shop/web", 3, "host-1") and cluster.ready("shop/db", 1, "host-1"), "all is back"
    )
    cluster.wait_balanced("shop/web")
    assert containers().keys() == before.keys()
    assert sorted(restarts for _, restarts in containers().values()) == [0, 0, 1, 1]
    assert [processes(host) for host in sorted(EDGE)] == running
