"""What testssl.sh finds on the ports of a lab's host."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from lab.debian_packages import unpack_packages
from tests.system.cluster import Cluster
from tests.system.conftest import make_lab

pytestmark = [pytest.mark.lab, pytest.mark.release]

SCAN_SECONDS_MAX = 600
# Protocols, classes of ciphers, forward secrecy, preference, certificate and extensions, known vulnerabilities.
SECTIONS = ("-p", "-s", "-f", "-P", "-S", "-U")
# testssl.sh tries OpenSSL's options on made-up host names, and no resolver answers in a lab.
WITHOUT_DNS = ("unshare", "--mount", "sh", "-ec", 'mount --bind "$0" /etc/nsswitch.conf; exec "$@"')
ROUTE = """
name: site
services:
  web:
    image: busybox:1
    deploy: {replicas: 0}
    x-fairway:
      http: {port: 8000, routes: [{hosts: site.test, tls: cluster, respond: {status: 200, text: hello}}]}
"""
PORTS = {7443: "api.fairway", 7444: "api.fairway", 7445: "api.fairway", 443: "site.test"}  # API, Raft, join, ingress
# A private CA publishes no CRL and has no OCSP responder: daemons look revocations up in the cluster's store.
INHERENT = {"cert_revocation"}


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with make_lab(1) as lab:
        cluster = Cluster(lab, tmp_path_factory.mktemp("tls"))
        lab.client()
        (cluster.folder / "nsswitch.conf").write_text("hosts: files\n")
        cluster.load_image("busybox")
        cluster.deploy(ROUTE)
        (cluster.folder / "api.fairway.pem").write_bytes(cluster.formed.ca_certificate_pem)
        (cluster.folder / "site.test.pem").write_text(cluster.fairway("route", "ca").stdout)
        fetch = [
            "curl",
            "-sk",
            "--noproxy",
            "*",
            "--resolve",
            f"site.test:443:{lab.address('host-1')}",
            "https://site.test",
        ]
        cluster.wait(lambda: lab.run_in("client", fetch, check=False).stdout == "hello", "the route is served")
        yield cluster


def scan(host: Cluster, port: int) -> dict[str, str]:
    """The findings above "low"."""
    tree = unpack_packages(
        "testssl", ["testssl.sh", "bind9-host"], with_libraries=False
    )  # it wants `host`, and never runs it
    name, report = PORTS[port], host.folder / f"{port}.json"
    command = [str(tree / "usr/bin/testssl"), "--quiet", "--color", "0", "--warnings", "off", "--jsonfile", str(report)]
    command += ["--nodns", "none", "--ip", host.lab.address("host-1"), "--add-ca", str(host.folder / f"{name}.pem")]
    command += [*SECTIONS, f"{name}:{port}"]
    environment = os.environ | {
        "TESTSSL_INSTALL_DIR": f"{tree}/etc/testssl",
        "PATH": f"{os.environ['PATH']}:{tree}/usr/bin",
    }
    done = host.lab.run_in(
        "client",
        [*WITHOUT_DNS, str(host.folder / "nsswitch.conf"), *command],
        env=environment,
        check=False,
        timeout_seconds=SCAN_SECONDS_MAX,
    )
    findings = json.loads(report.read_text())
    assert {"TLS1_3", "cert_subjectAltName", "heartbleed", "RC4"} <= {each["id"] for each in findings}, done.stdout
    serious = (each for each in findings if each["severity"] in ("MEDIUM", "HIGH", "CRITICAL", "FATAL"))
    return {each["id"]: each["finding"] for each in serious if each["id"] not in INHERENT}


def test_testssl_finds_nothing_above_low(host: Cluster) -> None:
    with ThreadPoolExecutor(len(PORTS)) as pool:
        found = dict(zip(PORTS, pool.map(partial(scan, host), PORTS), strict=True))
    assert found == {port: {} for port in PORTS}
