"""Certificates from secrets and from an ACME server, which asks a host that did not order."""

from __future__ import annotations

import contextlib
import ssl
import time
import uuid

import pytest

from tests.ingress.authorities import LIFETIME_SECONDS, TRUST_OWN, Pebble, own_pem
from tests.ingress.edge import HOSTS, SECONDS_MAX

pytestmark = pytest.mark.lab

HOOK = """#!/bin/sh
[ "$1" = present ] && action=set || action=clear
curl -fsS --noproxy '*' -d "{\\"host\\": \\"$2\\", \\"value\\": \\"$3\\"}" "http://ADDRESS:8055/$action-txt"
"""


@pytest.fixture(scope="module")
def pebble(edge):
    with contextlib.ExitStack() as stack:
        yield Pebble(edge, stack)


def new_name(edge, pebble=None):
    """With `pebble`, it leads to a host that is not the leader."""
    name = f"n{uuid.uuid4().hex[:8]}.test"
    if pebble:
        pebble.resolve(name, next(each for each in HOSTS if each != edge.cluster.leader()))
    return name


def stored(edge, name):
    return edge.cluster.json("inspect", "certificate", name)[0]


def test_a_rotated_secret_reaches_all_hosts_and_cuts_nothing(edge):
    name, first, second = new_name(edge), own_pem("site.test"), own_pem("site.test")
    edge.cluster.fairway("secret", "create", name, "-", text_in=first)
    edge.serve({"tls": {"certificate": name}}, secrets={name: None})
    edge.wait_for_tls(trust=TRUST_OWN)
    wanted = ssl.PEM_cert_to_DER_cert(second.partition("-----BEGIN P")[0])
    with edge.websocket(trust=TRUST_OWN) as socket:
        wrong = edge.cluster.fairway("secret", "rotate", name, "-", text_in=own_pem("other.test"), ok=False)
        assert "is not valid for site.test" in wrong.stderr
        edge.cluster.fairway("secret", "rotate", name, "-", text_in=second)
        edge.until(lambda: all(edge.certificate("site.test", each, TRUST_OWN) == wanted for each in HOSTS), "rotated")
        socket.send("still here")
        assert socket.recv(SECONDS_MAX) == "still here"
    assert "in use by site/web" in edge.cluster.refused("secret", "rm", name)
    on_disk = ["grep", "-rlsF", "-e", second.splitlines()[-3], "/var/lib/fairway", "/var/log/fairway"]
    assert not edge.lab.run_in("host-1", on_disk, check=False).stdout


def test_a_host_that_is_left_out_keeps_no_key_that_is_in_use(edge):
    name = new_name(edge)
    edge.serve({"hosts": name, "tls": "cluster"})
    edge.wait_for_tls(name)
    before = edge.certificate(name)
    edge.cluster.fairway("node", "label", "host-3", "ingress=false")
    try:
        edge.until(lambda: edge.certificate(name) != before, "the certificate is replaced")
    finally:
        edge.cluster.fairway("node", "label", "host-3", "ingress-")
        edge.wait_for_tls(name)


def test_routes_switch_to_a_limited_ca_that_clients_trusted_beforehand(edge):
    name = new_name(edge)
    edge.serve({"hosts": name, "tls": "cluster"})
    edge.wait_for_tls(name)
    before = edge.certificate(name)
    edge.cluster.fairway("route", "rotate-ca", "--domain", name)
    try:
        edge.fetch_ca()
        assert edge.certificate(name) == before
        edge.cluster.fairway("route", "rotate-ca", "--finish")
        edge.until(lambda: all(edge.certificate(name, each) != before for each in HOSTS), "reissued")
        edge.fetch_ca()
        assert edge.ca.read_text().count("BEGIN") == 1
        assert edge.curl("-o", "/dev/null", "-w", "%{http_code}", f"https://{name}/") == "200"
    finally:
        edge.cluster.fairway("route", "rotate-ca", "--cancel", ok=False)
        edge.cluster.fairway("route", "rotate-ca", "--any-domain", "--now")
        edge.fetch_ca()


def test_each_kind_of_challenge_gets_a_certificate_for_all_hosts(edge, pebble):
    for host in HOSTS:
        hook = edge.lab.paths.host_state(host) / "etc/dns-hook"
        hook.write_text(HOOK.replace("ADDRESS", pebble.address))
        hook.chmod(0o700)
    pebble.issuer("by-http", "--dns-hook", "/etc/fairway/dns-hook", "--email", "ops@example.com")
    pebble.issuer("by-alpn", "--challenge", "tls-alpn-01")
    first, second, third = new_name(edge, pebble), new_name(edge, pebble), new_name(edge)
    edge.serve(
        {"hosts": [first, f"*.{third}"], "tls": "by-http", "allow_from": "192.0.2.1"},
        {"hosts": second, "tls": "by-alpn"},
    )
    for name in (first, second, f"any.{third}"):
        edge.wait_for_tls(name, pebble.trust)
        assert len({edge.certificate(name, each, pebble.trust) for each in HOSTS}) == 1
    assert edge.get(f"https://{second}/", trust=pebble.trust)["name"] == "web"
    kept = stored(edge, first)
    assert (kept["renew_unix_ms"] - kept["not_before_unix_ms"]) / 1000 == pytest.approx(LIFETIME_SECONDS / 2, abs=5)
    assert not kept["sealed_key"]


@pytest.mark.release
def test_a_certificate_is_renewed_when_its_issuer_says_so(edge, pebble):
    name = new_name(edge, pebble)
    pebble.issuer("advising", advises=True)
    pebble.advice.append(-1)
    edge.serve({"hosts": name, "tls": "advising"})

    def issued():
        logs = "".join(edge.lab.paths.log(host, "fairwayd").read_text() for host in HOSTS)
        return logs.count(f"issued a certificate for {name}")

    def second_is_served():
        served = ssl.DER_cert_to_PEM_cert(edge.certificate(name, trust=pebble.trust))
        return issued() >= 2 and served in stored(edge, name)["chain_pem"]

    edge.until(second_is_served, "it is renewed at once")
    later = new_name(edge, pebble)
    edge.serve({"hosts": later, "tls": "advising"})
    edge.until(lambda: 3.9 < (stored(edge, later)["renew_unix_ms"] / 1000 - time.time()) / 86_400 < 4.1, "in 4 days")
    assert issued() == 2


def test_a_failed_order_is_reported_and_tried_again_with_a_new_issuer(edge, pebble):
    name = new_name(edge)
    pebble.issuer("failing")
    edge.serve({"hosts": name, "tls": "failing"})
    edge.until(lambda: stored(edge, name)["failures"] == 1, "the order has failed")
    assert f"{name} has no valid certificate: the challenge failed" in " ".join(
        edge.cluster.fairway("doctor", ok=False).stdout.split()
    )
    pebble.resolve(name, "host-2")
    pebble.issuer("failing")
    edge.wait_for_tls(name, pebble.trust)
    assert not stored(edge, name)["problem"]
