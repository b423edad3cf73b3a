"""What real projects say of names, addresses, mounts and each other's networks, as it reaches containers."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from tests.system.cluster import Cluster, run_in_task

pytestmark = pytest.mark.lab

PROJECT = """
name: {app}
services:
  vpn:
    image: static-web:1
    container_name: Gate_way
    hostname: vpn_gate
    command: sleep 100000
    cap_add: [NET_ADMIN]
    ports: ["18090-18099:8000"]
    stop_grace_period: 0s
    healthcheck: {{test: ["CMD", "true"], interval: 1s}}
    networks: {{inner.net: {{ipv4_address: 172.28.0.2, priority: 100}}}}
  torrent:
    image: static-web:1
    network_mode: "service:vpn"
    command: [httpd, -f, -p, '8000', -h, /www]
    depends_on: {{vpn: {{condition: service_healthy, restart: true}}}}
    stop_grace_period: 0s
    security_opt: ["no-new-privileges:true", "label=disable"]
    attach: false
  db:
    image: static-web:1
    command: [httpd, -f, -p, '80', -h, /www]
    stop_grace_period: 0s
    tmpfs: ["/run/app:size=1m,mode=770,uid=999,gid=998,exec"]
    volumes:
      - /etc/localtime:/etc/localtime:ro
      - {folder}/data:/data:rw,z,rslave
      - host:/from-host:ro
      - photos:/photos
    networks: {{inner.net: {{ipv4_address: 172.28.0.5, aliases: [database]}}}}
  client:
    image: static-web:1
    command: sleep 100000
    stop_grace_period: 0s
    networks: [inner.net]
    links: ["db:mysql"]
networks:
  inner.net:
    driver_opts: {{com.docker.network.bridge.name: br-inner}}
    attachable: true
    ipam: {{driver: default, config: [{{subnet: 172.28.0.0/24}}]}}
volumes:
  photos: {{external: true, name: keys-photos}}
  host: {{driver_opts: {{type: none, o: bind, device: '{folder}/host'}}}}
"""
STACK = """
name: stack
services:
  web:
    image: static-web:1
    network_mode: bridge
    ports: ["18101:8000"]
    hostname: "{{.Node.Hostname}}-{{.Task.Slot}}"
    environment: {WHO: '{{.Task.Name}} {{.Node.ID}} {{index .Service.Labels "tier"}}', OTHER: "{{.Name}}"}
    volumes: ["data:/data"]
    stop_grace_period: 0s
    deploy: {replicas: 2, labels: {tier: front}}
volumes:
  data: {name: "data-{{.Task.Slot}}"}
"""
AGENT = """
name: stack
services: {agent: {image: "static-web:1", networks: [machine]}}
networks: {machine: {external: true, name: host}}
"""


def test_a_stack_file_gets_its_templates_and_dockers_networks(cluster: Cluster) -> None:
    assert "fairway allow host-network stack/agent" in cluster.deploy(AGENT, ok=False).stderr
    try:
        cluster.deploy(STACK)
        tasks, hosts = cluster.tasks("stack/web"), cluster.node_names()
        assert len(tasks) == 2
        for task in tasks:
            task_id, slot, node = task["meta"]["id"], task["slot"], task["node_id"]
            said = run_in_task(
                cluster, task_id, "sh", "-c", f"touch /data/{slot}; echo $(hostname) $WHO $OTHER /data/*"
            )
            assert (
                said.strip()
                == f"{hosts[node]}-{slot} stack_web.{slot}.{task_id} {node} front {{{{.Name}}}} /data/{slot}"
            )
        cluster.wait_reached(cluster.lab.address("host-2"), 18101, ["client"])
    finally:
        cluster.remove("stack")


def test_a_file_with_many_keys_runs_once_its_mounts_are_allowed(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "host").mkdir()
    (tmp_path / "host" / "file").write_text("from the host")
    try:
        _allow_what_it_asks(cluster, "keys-one", tmp_path)
        said = cluster.deploy(PROJECT.format(app="keys-one", folder=tmp_path), ok=False).stderr
        assert "fairway volume create keys-photos" in said
        cluster.fairway("volume", "create", "keys-photos")
        cluster.deploy(PROJECT.format(app="keys-one", folder=tmp_path))
        # The same names and addresses in another app are its own; what one app may mount, another may not.
        _allow_what_it_asks(cluster, "keys-two", tmp_path)
        cluster.deploy(PROJECT.format(app="keys-two", folder=tmp_path))

        for app in ("keys-one", "keys-two"):
            run_in_task(cluster, f"{app}/db", "sh", "-c", f"echo {app} > /www/index.html")
            for name in ("mysql", "database", "172.28.0.5"):
                assert run_in_task(cluster, f"{app}/client", "wget", "-qO-", f"http://{name}/").strip() == app
            for name in ("gate_way", "vpn", "172.28.0.2"):
                assert "hello" in run_in_task(cluster, f"{app}/client", "wget", "-qO-", f"http://{name}:8000/")
        assert (
            "bad address" in cluster.fairway("exec", "keys-one/vpn", "wget", "-qO-", "http://mysql/", ok=False).stderr
        )

        run_in_task(cluster, "keys-one/db", "touch", "/photos/one.jpg")
        assert run_in_task(cluster, "keys-two/db", "ls", "/photos").strip() == "one.jpg"
        db = run_in_task(cluster, "keys-one/db", "sh", "-c", "cat /from-host/file /proc/mounts; ls -ldn /run/app")
        assert db.startswith("from the host")
        assert " 999 " in db and "998" in db and (tmp_path / "data").is_dir()
        assert run_in_task(cluster, "keys-one/Gate_way", "hostname").strip() == "vpn_gate"
        assert run_in_task(cluster, "keys-one/torrent", "hostname").strip() == "vpn_gate"
        ports = {port for app in ("keys-one", "keys-two") for port in _published(cluster, f"{app}/vpn")}
        assert ports == {18090, 18091}
        page = cluster.lab.run_in("host-2", ["busybox", "wget", "-qO-", "http://127.0.0.1:18091/"])
        assert "hello" in page.stdout
    finally:
        for app in ("keys-one", "keys-two"):
            cluster.remove(app)
        cluster.fairway("volume", "rm", "keys-photos", ok=False)
        for folder in ("data", "host"):
            cluster.fairway("allow", "rm", "mount", f"{tmp_path}/{folder}", ok=False)


def _allow_what_it_asks(cluster: Cluster, app: str, folder: Path) -> None:
    """Pastes the commands that the refused deploy names."""
    refused = cluster.deploy(PROJECT.format(app=app, folder=folder), ok=False)
    commands = [shlex.split(line) for line in refused.stderr.splitlines() if line.startswith("  fairway allow ")]
    assert {command[3] for command in commands} == {f"{folder}/data", f"{folder}/host"}, refused.stderr
    for command in commands:
        cluster.fairway(*command[1:])


def _published(cluster: Cluster, service: str) -> list[int]:
    return [port["published"] for port in cluster.json("inspect", "service", service)[0]["spec"]["ports"]]
