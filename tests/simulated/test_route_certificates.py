"""Certificates of routes over time: own ones that expire, and an ACME server that is slow or refuses."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
import trio

from daemon.network.ingress.certificates import acme_client
from daemon.network.ingress.certificates.controller import CertificateController
from daemon.network.ingress.certificates.order_shares import RateLimited
from proto.http_pb2 import Certificate, Issuer
from tests.ingress.pem_files import MIDDLE, make
from tests.simulated.access.examples import stop_at_the_hosts
from tests.simulated.alerts import Watch

LINK = f"https://acme.example/unpause?jwt={'x' * 500}"


@pytest.fixture
def acme(monkeypatch):
    """`orders`: host name, EAB key and predecessor of each. Wildcards take ten minutes."""
    stop_at_the_hosts(monkeypatch)
    server = SimpleNamespace(orders=[], refusal=None)

    async def order(issuer, _account, eab_key, host, _publish, replaces, _hook_env):
        server.orders.append((host, eab_key, replaces))
        await trio.sleep(600 if host.startswith("*") and issuer.meta.name == "acme" else 1)
        if server.refusal:
            raise server.refusal
        made = make(host, MIDDLE)
        return made.pem.encode(), made.key().encode()

    async def renewal_info(*_):
        return None, 0

    monkeypatch.setattr(acme_client, "order", order)
    monkeypatch.setattr(acme_client, "renewal_info", renewal_info)
    monkeypatch.setattr(CertificateController, "_in_thread", lambda _, work: work())
    return server


def deploy(cluster, tls_by_host, secrets=None, ok=True):
    http = {"port": 8000, "routes": [{"hosts": host, "tls": tls, "respond": 200} for host, tls in tls_by_host.items()]}
    web = {"image": "static-web:1", "scale": 0, "x-fairway": {"http": http}}
    return cluster.deploy(
        json.dumps({"name": "shop", "services": {"web": web}, "secrets": secrets or {}}), "--detach", ok=ok
    )


def started(make_cluster, hosts=1, *options):
    cluster = make_cluster(hosts=hosts)
    cluster.load_image()
    cluster.fairway("issuer", "create", "acme", "--directory", "https://acme.example/dir", *options)
    return cluster


def stored(cluster, host):
    return cluster.store.table(Certificate).unique("name", host) or Certificate()


def own(cluster, *days, signer=MIDDLE):
    site = make(
        "own.test", signer, days, now_s=cluster.store.table(Issuer).unique("name", "acme").meta.created_unix_ms / 1000
    )
    return signer.pem + site.pem + site.key()


def said(cluster, *command):
    return " ".join(cluster.fairway(*command, ok=False).stdout.split())


def test_the_end_of_an_own_certificate_shows_everywhere(acme, make_cluster):
    cluster = started(make_cluster)
    watch = Watch(cluster)
    cluster.fairway("secret", "create", "site", "-", stdin=own(cluster, -120, -30))
    done = deploy(cluster, {"own.test": {"certificate": "site"}}, {"site": {"external": True}})
    assert "the certificate in secret site expired on 20" in done.stdout + done.stderr
    assert "expired on" in watch.fires("certificate-expiring", "own.test").reason
    assert "own.test: the certificate in secret site expired on" in said(cluster, "doctor")
    assert "secret until 20" in said(cluster, "route", "ls")
    assert "is not valid before" in cluster.fairway("secret", "rotate", "site", "-", stdin=own(cluster, 2, 90)).stderr
    ending = make("ended", MIDDLE, (-9000, -8000))
    assert (
        "expired on"
        in cluster.fairway("secret", "rotate", "site", "-", stdin=own(cluster, -1, 90, signer=ending)).stderr
    )

    assert not cluster.fairway("secret", "rotate", "site", "-", stdin=own(cluster, -70, 14.015)).stderr
    watch.all_resolve()
    (route,) = cluster.json("route", "ls")
    assert not route["problem"]
    (sample,) = (
        each
        for each in cluster.fairway("metrics").stdout.splitlines()
        if each.startswith("fairway_cluster_certificate_")
    )
    assert float(sample.split()[-1]) * 1000 == int(route["expires_unix_ms"]) > 0
    cluster.poll(lambda: stored(cluster, "own.test").own.problem, "time alone brings the warning", 1500, every_s=10)
    assert "expires on" in said(cluster, "route", "ls")
    deploy(cluster, {"other.test": "cluster"})
    cluster.wait_stored(lambda: not stored(cluster, "own.test").meta.id, "it is forgotten")


def test_a_slow_order_holds_up_no_other(acme, make_cluster):
    hook = ("--dns-hook", "/bin/true")
    cluster, slow = started(make_cluster, 1, *hook), {f"*.{number}.test": "acme" for number in range(9)}
    deploy(cluster, slow)
    cluster.sleep(3)
    deploy(cluster, slow | {"new.test": "acme"})
    cluster.wait_stored(lambda: stored(cluster, "new.test").chain_pem, "the new name has its certificate", 5)
    assert len(set(acme.orders)) == len(acme.orders) == 9
    cluster.fairway("issuer", "create", "quick", "--directory", "https://quick.example/dir", *hook)
    deploy(cluster, slow | {"*.0.test": "quick"})
    cluster.wait_stored(lambda: stored(cluster, "*.0.test").chain_pem, "another issuer need not wait either", 5)


def test_retry_after_outlasts_the_leader_the_route_and_the_issuer(acme, make_cluster):
    binding = ("--eab-kid", "kid-1", "--eab-hmac-key", "c2VzYW1l")
    cluster, acme.refusal = started(make_cluster, 3, *binding), RateLimited(f"too many; see {LINK}", 86_400_000)
    assert b"c2VzYW1l" not in cluster.store.table(Issuer).unique("name", "acme").SerializeToString()
    assert not cluster.json("issuer", "inspect", "acme")[0]["sealed_eab_key"]
    deploy(cluster, {"a.test": "acme"})
    cluster.wait_stored(lambda: stored(cluster, "a.test").failures, "the order has failed")
    for command in (["route", "ls"], ["doctor"]):
        assert "limited until 20" in said(cluster, *command)
        assert LINK in said(cluster, *command)
    cluster.leader().kill_daemon()
    cluster.wait_leader()
    cluster.fairway("issuer", "rm", "acme")
    cluster.fairway("issuer", "create", "acme", "--directory", "https://acme.example/dir", *binding)
    cluster.sleep(70)
    deploy(cluster, {"b.test": "cluster"})
    cluster.sleep(2)
    deploy(cluster, {"a.test": "acme"})
    cluster.sleep(15)
    assert "add --force" in cluster.fairway("route", "retry", "a.test", ok=False).stderr
    assert acme.orders == [("a.test", b"c2VzYW1l", "")]
    acme.refusal = None
    cluster.fairway("route", "retry", "A.test", "--force")
    cluster.wait_stored(lambda: stored(cluster, "a.test").chain_pem, "it is issued", 5)
    assert "no order for a.test has failed" in cluster.fairway("route", "retry", "a.test", ok=False).stderr
    first = stored(cluster, "a.test").chain_pem
    cluster.fairway("node", "label", "host-2", "ingress=false")
    cluster.wait_stored(lambda: stored(cluster, "a.test").chain_pem != first, "it is renewed")
    assert acme.orders[-1][2] == first
