"""Pebble issues wildcard certificates through the RFC 2136 hook and a real BIND, in their own network namespace."""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import re
import subprocess
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import dns.message
import dns.query
import dns.resolver
import pytest
import trio
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from daemon.network.addresses.hooks import challenges
from daemon.network.addresses.hooks.main import run_verb
from daemon.network.addresses.hooks.provider import Failure
from daemon.network.ingress.certificates import acme_client
from daemon.node.errors import Refused
from daemon.node.identity.keys import new_private_key, private_key_pem
from proto.http_pb2 import Issuer
from proto.process import clock
from spec.http.issuers import CHALLENGES
from tests.daemon.network.addresses.hooks.stand_ins import TOKEN, Cloudflare, serving
from tests.ingress.authorities import OWN
from tests.name_server import KEY, running_bind
from tests.trio_threads import run_in_namespace

pytestmark = pytest.mark.root

GUIDE = Path(__file__).parents[2] / "docs/guides/https.md"
NAME_SERVER = "192.0.2.53"  # as the zone has it
VARIABLES = {"RFC2136_SERVER": NAME_SERVER, "RFC2136_KEY": KEY, "FAIRWAY_TTL": "60"}
ISSUER = Issuer(directory="https://127.0.0.1:14000/dir", ca_pem=OWN.certificate_pem().decode(), dns_hook="rfc2136")


@pytest.fixture(scope="module")
def servers(lone, tmp_path_factory):
    folder, key = tmp_path_factory.mktemp("pebble"), new_private_key()
    names, pem = (x509.IPAddress(ipaddress.ip_address("127.0.0.1")),), folder / "pebble.pem"
    leaf = OWN.sign_leaf("pebble", key.public_key(), names, (ExtendedKeyUsageOID.SERVER_AUTH,), clock.unix_ms(), 1)
    pem.write_bytes(leaf + private_key_pem(key))
    settings = {"certificate": str(pem), "privateKey": str(pem), "listenAddress": "127.0.0.1:14000"}
    (folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
    steady = {"PATH": os.defpath, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
    command = ["pebble", "-config", str(folder / "pebble.json"), "-dnsserver", f"{NAME_SERVER}:53"]
    lone.run("ip", "address", "add", f"{NAME_SERVER}/32", "dev", "lo")
    bind = running_bind(tmp_path_factory.mktemp("bind"), NAME_SERVER, 53)
    lone.inside(bind.__enter__)
    try:
        with lone.inside(lambda: subprocess.Popen(command, env=steady, stdout=subprocess.PIPE, text=True)) as process:
            try:
                assert any("Listening on" in line for line in process.stdout)
                lone.run("curl", "-fsk", "--noproxy", "*", "--retry", "5", "--retry-connrefused", ISSUER.directory)
                yield
            finally:
                process.kill()
    finally:
        bind.__exit__(None, None, None)


def order(lone, host, issuer=ISSUER, **variables):
    env = "\n".join(f"{name}={value}" for name, value in (VARIABLES | variables).items()).encode()
    account = private_key_pem(new_private_key())
    work = partial(acme_client.order, issuer, account, b"", host, lambda *_: None, hook_env=env)
    chain, _ = run_in_namespace(lone.namespace, partial(trio.to_thread.run_sync, work))
    names = x509.load_pem_x509_certificate(chain).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    return names.value.get_values_for_type(x509.DNSName)


def texts(lone, name):
    answer = lone.inside(lambda: dns.query.tcp(dns.message.make_query(name, "TXT"), NAME_SERVER, 5))
    return [each.to_text() for records in answer.answer if records.rdtype == dns.rdatatype.TXT for each in records]


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize(
    ("domain", "record"),
    [("preview.example.test", "_acme-challenge.preview.example.test"), ("far.example.test", "proofs.example.test")],
    ids=["in place", "by CNAME"],
)
def test_a_wildcard_is_issued_and_only_its_own_record_is_removed(lone, monkeypatch, domain, record):
    monkeypatch.setenv("no_proxy", "*")
    lone.inside(lambda: run_verb(["rfc2136", "set-txt", record, "other"], VARIABLES))
    assert order(lone, f"*.{domain}") == [f"*.{domain}"]
    assert texts(lone, record) == ['"other"']


async def run_hook_here(hook, arguments, variables, _seconds_max):
    """A process of its own would ask the machine's resolver for the zone's name servers."""
    run_verb([hook, *arguments], variables)


class PublishingCloudflare(Cloudflare):
    """Its name server is BIND."""

    def add(self, **fields):
        super().add(**fields)
        run_verb(["rfc2136", "set-txt", fields["name"], fields["content"].strip('"')], VARIABLES)


@pytest.mark.usefixtures("servers")
def test_the_guide_gets_a_certificate_for_a_name_behind_cloudflare(lone, monkeypatch):
    """Nothing answers the check on port 80, as when Cloudflare's proxy redirects it to HTTPS."""
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(acme_client, "run_hook", run_hook_here)
    monkeypatch.setattr(dns.resolver, "Resolver", partial(SimpleNamespace, nameservers=[NAME_SERVER]))
    section = GUIDE.read_text().split("\n## Behind Cloudflare\n")[1]
    options = dict(re.findall(r"--(\S+) (\S+)", re.search(r"^fairway issuer create .*", section, re.M)[0]))
    issuer = Issuer(directory=ISSUER.directory, ca_pem=ISSUER.ca_pem, dns_hook=options["dns-hook"])
    if "challenge" in options:
        issuer.challenge = CHALLENGES.parse(options["challenge"])
    api = PublishingCloudflare()
    with contextlib.ExitStack() as stack:
        url = lone.inside(lambda: stack.enter_context(serving(api, [])))
        variables = {re.search(r"`(\w+)=\.\.\.`", section)[1]: TOKEN, "CLOUDFLARE_BASE_URL": url}
        assert order(lone, "shop.example.test", issuer, **variables) == ["shop.example.test"]
    assert not api.records


@pytest.mark.usefixtures("servers")
def test_the_cname_of_a_wildcard_is_not_followed(lone, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    assert order(lone, "*.aliases.example.test") == ["*.aliases.example.test"]


@pytest.mark.usefixtures("servers")
def test_a_wrong_key_is_named_as_the_cause(lone, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with pytest.raises(Refused, match=r"the DNS hook failed: .* has another secret for this key"):
        order(lone, "*.example.test", RFC2136_KEY="hmac-sha256:fairway:d3Jvbmc=")


@pytest.mark.usefixtures("servers")
def test_a_record_that_a_name_server_lacks_is_not_reported_as_visible(lone, monkeypatch):
    class Slow:
        add_text = staticmethod(lambda *_: None)

    monkeypatch.setattr(challenges, "VISIBLE_S_MAX", 0)
    with pytest.raises(Failure, match=r"has not reached ns\.example\.test"):
        lone.inside(lambda: challenges.present(Slow(), "_acme-challenge.example.test", "proof", (NAME_SERVER, 53)))
