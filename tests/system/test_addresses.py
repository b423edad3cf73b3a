"""A floating address and a name in a real BIND lead to routes, the API and the join port of real hosts."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from lab import formation
from tests.system.cluster import ROOT, Cluster
from tests.system.conftest import keep_logs, make_lab
from tests.system.dynamic_dns import FLOATING, NAME, name_server, records

pytestmark = [pytest.mark.lab, pytest.mark.release]

SITE = f"""
name: site
services:
  web:
    image: static-web:1
    deploy: {{mode: global}}
    x-fairway: {{http: {{port: 8000, routes: [{{hosts: {NAME}}}]}}}}
"""


def test_routes_contexts_and_join_work_through_both_after_a_power_cut(tmp_path: Path) -> None:
    with make_lab(3) as lab, name_server(lab, tmp_path) as variables:
        cluster = Cluster(lab, tmp_path)

        def serves() -> bool:
            curl = ["curl", "-sf", "-m", "2", "--noproxy", "*", "-H", f"Host: {NAME}", f"http://{FLOATING}/"]
            return lab.run_in("dns", curl, check=False).returncode == 0

        def follows(hosts: list[str]) -> None:
            cluster.wait(lambda: records(lab) == set(map(lab.address, hosts)), f"the name leads to {hosts}")

        for host in lab.hosts():
            (hook := lab.paths.host_state(host) / "etc/assign").write_text('#!/bin/sh\necho "$@" >"$0.last"\n')
            hook.chmod(0o700)
        cluster.load_image("static-web")
        cluster.deploy(SITE)
        cluster.fairway("net", "address", "create", "ip", "--ip", FLOATING, "--hook", "/etc/fairway/assign")
        cluster.fairway(*f"net address create name --dns {NAME} --hook rfc2136 --env -".split(), text_in=variables)
        follows(lab.hosts())
        cluster.wait(serves, "the route answers at the floating address")

        (lost,) = cluster.json("net", "address", "ls")[0]["status"]["hosts"]
        left = [host for host in lab.hosts() if host != lost]
        lab.kill(lost)
        follows(left)
        cluster.wait(serves, "the route answers there again")
        (holder,) = cluster.json("net", "address", "ls", host=left[0])[0]["status"]["hosts"]
        last = lab.paths.host_state(cluster.leader(left[0])) / "etc/assign.last"
        cluster.wait(lambda: last.exists() and last.read_text() == f"assign {FLOATING} {holder}\n", "it is assigned")

        token = cluster.fairway("token", "create", "--role", "worker", "-q", host=left[0]).stdout.strip()
        for address in (FLOATING, NAME):
            left.append(worker := lab.add_host())
            lab.run_in(worker, ["sh", "-c", f"echo nameserver {lab.address('dns')} >/etc/resolv.conf"])
            formation.wait_for_daemon(lab.socket(worker), worker, lambda: None)
            cluster.fairway("join", address, "--token", token, host=worker)
        follows(left)

        fairway = ["env", "FAIRWAY_CONFIG=/etc/fairway/client", f"PYTHONPATH={ROOT}", sys.executable, "-m", "cli.main"]
        exported = cluster.fairway("context", "create", "prod", "--export", host=left[0]).stdout
        for number, address in enumerate((FLOATING, NAME)):
            only = json.dumps({**json.loads(exported), "name": f"by-{number}", "addresses": [f"{address}:7443"]})
            lab.run_in(worker, [*fairway, "context", "import", "-"], input=only)
            assert "host-5" in lab.run_in(worker, [*fairway, "node", "ls", "--context", f"by-{number}"]).stdout
        keep_logs(lab)


def test_the_name_loses_a_dark_region_and_gets_it_back(tmp_path: Path) -> None:
    with make_lab(sites="eu/fra=public,us/nyc=public", delay_ms=0) as lab, name_server(lab, tmp_path) as variables:
        cluster, (eu, us) = Cluster(lab, tmp_path), lab.hosts()
        cluster.fairway("region", "join", cluster.fairway("region", "invite", "-q").stdout.strip(), host=us)
        for host in (eu, us):
            create = f"net address create name --dns {NAME} --hook rfc2136 --env - --all-regions"
            cluster.fairway(*create.split(), host=host, text_in=variables)
        both = {lab.public_address(eu), lab.public_address(us)}
        cluster.wait(lambda: records(lab) == both, "the name leads to both regions")
        lab.cut("nyc")
        cluster.wait(lambda: records(lab) == {lab.public_address(eu)}, "the dark region is left out", 120)
        cluster.wait(lambda: "region us is left out" in cluster.fairway("net", "address", "ls").stdout, "ls says so")
        lab.heal()
        cluster.wait(lambda: records(lab) == both, "it is back")
        keep_logs(lab)
