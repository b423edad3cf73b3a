"""The ACME client against Pebble, which requires external account binding.

A front adds what this Pebble lacks: `renewalInfo` in the directory, and refusals as other servers send them.
"""

from __future__ import annotations

import base64
import contextlib
import datetime
import http.client
import http.server
import ipaddress
import json
import os
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import josepy
import pytest
from acme.client import _renewal_info_path_component
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from daemon.network.ingress.certificates import acme_client
from daemon.node.errors import Refused
from daemon.node.identity.keys import new_private_key, private_key_pem
from proto.http_pb2 import CHALLENGE_KIND_DNS, Issuer
from proto.process import clock
from tests.ingress.authorities import OWN, TRUST_OWN, own_pem

pytestmark = pytest.mark.root

EAB_KEY = b"\xfb\xff" * 16  # its two kinds of base64 differ
FRONT = "https://127.0.0.1:14001"
ISSUER = Issuer(directory=f"{FRONT}/dir", ca_pem=OWN.certificate_pem().decode(), eab_key_id="kid-1")
ACCOUNT = private_key_pem(new_private_key())


class Front(http.server.BaseHTTPRequestHandler):
    """`refuse` gets the path and payload of a request, and may return status, type of error and headers.

    `edit` may change the JSON that Pebble answers.
    """

    state = SimpleNamespace()
    disable_nagle_algorithm = True

    def setup(self):
        self.request = self.state.tls.wrap_socket(self.request, server_side=True)
        super().setup()

    def finish(self):
        super().finish()
        self.request.close()

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        payload = json.loads(josepy.b64decode(json.loads(body)["payload"]) or "{}") if body else {}
        self.state.seen.append(payload)
        if refusal := self.state.refuse(self.path, payload):
            status, code, headers = refusal
            answer = json.dumps({"type": f"urn:ietf:params:acme:error:{code}", "detail": "not now"}).encode()
        else:
            with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", 14000, context=TRUST_OWN)) as pebble:
                pebble.request(self.command, self.path, body, dict(self.headers))
                got = pebble.getresponse()
                status, headers, answer = got.status, got.headers, got.read()
            if answer.startswith(b"{"):
                more = self.state.directory if self.path == "/dir" else {}
                answer = json.dumps(self.state.edit(self.path, json.loads(answer) | more)).encode()
        self.send_response_only(status)
        for name, value in headers.items():
            if name not in ("Content-Length", "Transfer-Encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    do_GET = do_HEAD = do_POST


@pytest.fixture(scope="module")
def pebble(lone, tmp_path_factory):
    folder, key = tmp_path_factory.mktemp("pebble"), new_private_key()
    names, pem = (x509.IPAddress(ipaddress.ip_address("127.0.0.1")),), folder / "pebble.pem"
    leaf = OWN.sign_leaf("pebble", key.public_key(), names, (ExtendedKeyUsageOID.SERVER_AUTH,), clock.unix_ms(), 1)
    pem.write_bytes(leaf + private_key_pem(key))
    settings = {"certificate": str(pem), "privateKey": str(pem), "listenAddress": "127.0.0.1:14000"}
    keys = {"kid-1": EAB_KEY, "16": EAB_KEY[:16], "96": EAB_KEY * 3}
    binding = {
        "externalAccountBindingRequired": True,
        "externalAccountMACKeys": {name: josepy.encode_b64jose(key) for name, key in keys.items()},
    }
    (folder / "pebble.json").write_text(json.dumps({"pebble": settings | binding}))
    steady = {
        "PATH": os.defpath,
        "PEBBLE_VA_NOSLEEP": "1",
        "PEBBLE_WFE_NONCEREJECT": "0",
        "PEBBLE_VA_ALWAYS_VALID": "1",
    }
    command = ["pebble", "-config", str(folder / "pebble.json"), "-dnsserver", "127.0.0.1:8053"]
    Front.state.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    Front.state.tls.load_cert_chain(pem)
    with lone.inside(lambda: subprocess.Popen(command, env=steady, stdout=subprocess.PIPE, text=True)) as process:
        try:
            assert any("Listening on" in line for line in process.stdout)
            lone.run(
                "curl", "-fsk", "--noproxy", "*", "--retry", "5", "--retry-connrefused", "https://127.0.0.1:14000/dir"
            )
            with lone.backend(Front, port=14001):
                yield
        finally:
            process.kill()


@pytest.fixture
def front(pebble, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    state = Front.state
    vars(state).update(seen=[], refuse=lambda *_: None, edit=lambda _, answer: answer, slept_s=0)
    state.directory = {"renewalInfo": f"{FRONT}/ari"}

    def sleep(seconds):
        state.slept_s += seconds

    class Later(datetime.datetime):
        @classmethod
        def now(cls, tz=None):
            return super().now(tz) + datetime.timedelta(seconds=state.slept_s)

    later = SimpleNamespace(**vars(datetime) | {"datetime": Later})
    monkeypatch.setattr("acme.client.time", SimpleNamespace(sleep=sleep))  # it polls once a second
    monkeypatch.setattr("acme.client.datetime", later)
    monkeypatch.setattr(acme_client, "datetime", later)
    return state


def order(lone, replaces="", account=ACCOUNT, eab_key=base64.b64encode(EAB_KEY)):  # noqa: B008
    chain, _ = lone.inside(lambda: acme_client.order(ISSUER, account, eab_key, "a.test", lambda *_: None, replaces))
    return chain.decode()


def test_an_account_is_bound_once_and_only_with_the_right_key(lone, front):
    account = private_key_pem(new_private_key())
    with pytest.raises(Refused, match="create the issuer again with --eab-kid"):
        order(lone, account=account, eab_key=b"")
    with pytest.raises(Refused, match="external account binding") as wrong:
        order(lone, account=account, eab_key=b"c2VzYW1l" * 6)
    assert "c2VzYW1l" not in wrong.value.message
    front.seen.clear()
    assert order(lone, account=account) != order(lone, account=account)
    assert sum("externalAccountBinding" in each for each in front.seen) == 1


def test_an_order_goes_on_when_a_concurrent_one_has_created_its_account(lone, front):
    order(lone)
    front.refuse = lambda _, payload: "termsOfServiceAgreed" in payload and (500, "serverInternal", {})
    assert order(lone, eab_key=b"")
    with pytest.raises(Refused, match="not now"):
        order(lone, account=private_key_pem(new_private_key()), eab_key=b"")


@pytest.mark.parametrize(
    "refusal", [None, (409, "alreadyReplaced", {}), (404, "malformed", {}), (403, "unauthorized", {})]
)
def test_a_renewal_names_its_predecessor_unless_that_is_refused(lone, front, refusal):
    first = order(lone)
    front.seen.clear()
    front.refuse = lambda _, payload: "replaces" in payload and refusal
    assert order(lone, first) != first
    named = _renewal_info_path_component(x509.load_pem_x509_certificate(first.encode()))
    assert [each.get("replaces") for each in front.seen if "identifiers" in each] == [named, None][
        : 2 if refusal else 1
    ]


def test_a_server_without_renewal_information_gets_no_predecessor(lone, front):
    front.directory = {}
    order(lone, order(lone))
    assert not any("replaces" in each for each in front.seen)


@pytest.mark.parametrize(
    ("path", "status", "headers", "seconds"),
    [
        ("/order-plz", 429, {"Retry-After": "86400"}, 86_400),
        ("/sign-me-up", 429, {"Retry-After": "9" * 400}, 31 * 86_400),
        (
            "/finalize",
            429,
            {"Retry-After": "Mon, 01 Jan 2001 02:00:00 GMT", "Date": "Mon, 01 Jan 2001 00:00:00 GMT"},
            7200,
        ),
        ("/dir", 503, {"Retry-After": "600"}, 600),
        ("/order-plz", 429, {"Retry-After": "soon"}, 0),
    ],
)
def test_retry_after_is_kept(lone, front, path, status, headers, seconds):
    front.refuse = lambda asked, _: asked.startswith(path) and (status, "rateLimited", headers)
    with pytest.raises(Refused, match="not now") as refused:
        order(lone, own_pem("a.test"))
    assert getattr(refused.value, "wait_ms", 0) == seconds * 1000
    assert sum("identifiers" in each for each in front.seen) <= 1


@pytest.mark.release
@pytest.mark.parametrize("size", [16, 96])
def test_binding_keys_of_any_length_work(lone, front, size):
    issuer = Issuer(directory=ISSUER.directory, ca_pem=ISSUER.ca_pem, eab_key_id=str(size))
    keys = private_key_pem(new_private_key()), base64.urlsafe_b64encode((EAB_KEY * 3)[:size])
    assert lone.inside(lambda: acme_client.order(issuer, *keys, "a.test", lambda *_: None))


@pytest.mark.release
@pytest.mark.parametrize(("path", "status"), [("/authZ", "pending"), ("/my-order", "processing")])
def test_a_slow_server_has_ten_minutes_for_each_step(lone, front, path, status):
    def slow(until_s):
        def edit(asked, answer):
            if not asked.startswith(path) or front.slept_s >= until_s:
                return answer
            front.slept_s += 100
            return answer | {"status": status}

        front.slept_s, front.edit = 0, edit
        return order(lone, account=private_key_pem(new_private_key()))

    assert slow(300)
    with pytest.raises(Refused, match="within 10 minutes"):
        slow(9000)


def test_a_name_and_its_wildcard_take_turns_at_their_txt_record(lone, front, monkeypatch):
    issuer = Issuer(directory=ISSUER.directory, ca_pem=ISSUER.ca_pem, eab_key_id="kid-1", challenge=CHALLENGE_KIND_DNS)
    keys, calls, other_done = (private_key_pem(new_private_key()), base64.b64encode(EAB_KEY)), [], threading.Event()

    def hook(_program, _env, arguments):
        if arguments[1] == "_acme-challenge.shared.test.":
            calls.append(arguments[0])
            assert other_done.wait(20)
        return ""

    def get(host):
        return lone.inside(lambda: acme_client.order(issuer, *keys, host, lambda *_: None))

    monkeypatch.setattr(acme_client, "_run_hook", hook)
    with ThreadPoolExecutor() as pool:
        both = pool.map(get, ["shared.test", "*.shared.test"])
        assert get("other.test")
        other_done.set()
        assert all(both)
    assert calls == ["present", "cleanup"] * 2
