"""Fairway's own page behind a route: tokens, a real OIDC provider, the documented curl commands, and a lost voter."""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
from html import unescape
from pathlib import Path
from urllib.parse import urlencode

import pytest
from websockets.sync.client import connect

from net.model import WEB_PAGE_PORT
from proto.host_pb2 import ExecInput, ExecOutput, ExecStart
from tests.ingress.edge import HOSTS, service
from tests.system.cluster import ROOT

pytestmark = pytest.mark.lab

NAME = "fairway.example.com"  # never looked up: clients are told the address
API = "/fairway.v1.Control/"


class Visitor:
    """Keeps cookies, as a browser does."""

    def __init__(self, edge, via="host-1"):
        self.edge, self.via, self.cookies = edge, via, {}

    @property
    def headers(self):
        return {"origin": f"https://{NAME}", "cookie": "; ".join(map("=".join, self.cookies.items()))}

    def ask(self, path, body=None, kind="application/x-www-form-urlencoded", **headers):
        headers = {**self.headers, "content-type": kind, **headers}
        method = "GET" if body is None else "POST"
        reply = self.edge.get(f"https://{NAME}{path}", method=method, headers=headers, body=body, via=self.via)
        self.cookies.update(each.partition(";")[0].split("=", 1) for each in reply.headers.get_all("set-cookie", ()))
        return reply

    def call(self, method, **fields):
        return self.ask(f"{API}{method}", json.dumps(fields), "application/json")

    def sign_in(self, **form):
        return self.ask("/auth/signin", urlencode(form))


def token(edge, name, role):
    return edge.cluster.fairway("auth", "token", "create", name, "--role", role, "-q").stdout.strip()


def page_process(edge, host):
    return edge.lab.run_in(host, ["pgrep", "-f", "[f]airway-ui"], check=False).stdout.strip()


@pytest.fixture(scope="module")
def page(edge):
    edge.cluster.fairway("ui", "enable", NAME.upper())
    try:
        edge.deploy("shop", {"web": service("web", node="host-1")})
        edge.until(lambda: all(Visitor(edge, each).ask("/auth/signin").status == 200 for each in HOSTS), "served")
        yield edge
    finally:
        edge.cluster.fairway("ui", "disable")
        edge.cluster.remove("shop")
    edge.until(lambda: not any(page_process(edge, each) for each in HOSTS), "the processes have ended")


def test_the_documented_commands_work(page):
    secret = token(page, "reports", "deployer")
    settings = f'connect-to = "::{page.lab.address("host-2")}:"\ncacert = "{page.ca}"\nnoproxy = "*"\n'
    (page.folder / ".curlrc").write_text(settings)
    environment = {"PATH": os.environ["PATH"], "CURL_HOME": str(page.folder), "TOKEN": secret}
    commands = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/reference/http-api.md").read_text(), re.DOTALL)
    listed, scaled, events, refused = (
        page.lab.run_in("client", ["sh", "-c", each], env=environment).stdout for each in commands
    )
    assert json.loads(listed)["services"][0]["service"]["meta"]["name"] == "web"
    assert json.loads(scaled)["service"]["spec"]["replicas"] == 2
    assert len([json.loads(line)["message"] for line in events.splitlines()]) > 1
    assert json.loads(refused)["code"] == "permission_denied"
    page.until(lambda: "shop/web" in page.cluster.fairway("audit", "--user", "reports").stdout, "audited")


def test_a_session_has_the_rights_of_its_token_until_that_is_revoked(page):
    visitor, secret = Visitor(page), token(page, "anna", "viewer")
    assert visitor.call("ListApps").status == 401
    assert b"incomplete or mistyped" in visitor.sign_in(token=secret[:-9]).body
    assert visitor.ask("/auth/signin", urlencode({"token": secret}), origin="https://shop.example.com").status == 403
    signed = visitor.sign_in(token=f" {secret}\r\n", next="/hosts?q=1")
    assert (signed.status, signed.headers["location"]) == (303, "/hosts?q=1")
    assert re.fullmatch(
        r"__Host-fairway=[\w-]{43}; Path=/; HttpOnly; SameSite=Strict; Secure", signed.headers["set-cookie"]
    )
    for visitor.via in HOSTS:
        assert visitor.call("GetCaller")["actor"] == "token/anna"
    refused = visitor.call("ScaleService", service="shop/web", replicas=0)
    assert (refused.status, refused.headers["fairway-code"]) == (403, "missing right")
    headers = {**visitor.headers, "content-type": "application/json"}
    with page.open(f"https://{NAME}{API}ListEvents", "POST", headers, '{"follow": true}') as events:
        events.readline()
        page.cluster.fairway("auth", "revoke", "anna")
        assert json.loads(events.read().splitlines()[-1])["error"]["code"] == "unauthenticated"
    assert visitor.call("ListApps").status == 401
    assert b"revoked" in visitor.sign_in(token=secret).body


def test_a_shell_runs_through_the_route(page):
    visitor = Visitor(page)
    visitor.sign_in(token=token(page, "boss", "admin"))  # the task mounts folders of its host
    start = ExecStart(
        task_id=min(page.cluster.tasks("shop/web"), key=lambda each: each["meta"]["name"])["meta"]["id"],
        command=["cat"],
        stdin=True,
    )
    plain = page.inside(lambda: socket.create_connection((page.lab.address("host-3"), 443)))
    options = {"sock": plain, "ssl": page.trust, "proxy": None, "additional_headers": visitor.headers}
    with connect(f"wss://{NAME}{API}Exec", **options) as shell:
        for each in (ExecInput(start=start), ExecInput(stdin=b"hello")):
            shell.send(each.SerializeToString())
        assert shell.recv(60) == ExecOutput(stdout=b"hello").SerializeToString()
        assert visitor.ask("/auth/signout", "").status == 204
        assert json.loads(shell.recv(60))["error"]["code"] == "unauthenticated"


@pytest.mark.release
def test_a_person_signs_in_at_a_provider(page):
    inside = ["nsenter", f"--net=/proc/{page.lab.process_ids(page.cluster.leader())['fairwayd']}/ns/net"]
    program = ["node", str(ROOT / "tests/oidc/partner/provider.mjs"), str(ROOT / ".cache/oidc-provider")]

    def at_provider(path):
        return subprocess.check_output([*inside, "curl", "-sS", "--noproxy", "*", issuer + path], text=True, timeout=60)

    with contextlib.ExitStack() as stack:
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        provider = stack.enter_context(subprocess.Popen([*inside, *program], **pipes))
        stack.callback(provider.kill)
        issuer = next(line for line in provider.stdout if line.startswith("issuer ")).split()[1]
        settings = ["--issuer", issuer, "--client-id", "fairway", "--client-secret-file", "-"]
        page.cluster.fairway("auth", "provider", "create", "corp", *settings, text_in="a secret+with/odd:characters")
        stack.callback(page.cluster.fairway, "auth", "provider", "rm", "corp")
        page.cluster.fairway(
            *["auth", "rule", "create", "devs", "--provider", "corp", "--group", "shop-devs", "--role", "viewer"]
        )

        visitor = Visitor(page)
        page.until(lambda: b"Sign in with corp" in visitor.ask("/auth/signin").body, "the provider is offered")
        first, second = (visitor.sign_in(provider="corp", next=each).headers["location"] for each in ("/a", "/b"))
        url = unescape(re.search(r'class="button" href="(.*?)"', visitor.ask(first).body.decode())[1])
        assert Visitor(page).ask(first).status == 403
        assert "Success" in at_provider(f"/browser?{urlencode({'url': url, 'login': 'carla'})}")
        page.until(lambda: visitor.ask(first).headers["location"] == "/a", "signed in")
        assert visitor.ask(second).headers["location"] == "/b"  # another tab
        assert visitor.call("GetCaller")["actor"] == "login/carla@corp"
        assert visitor.call("ScaleService", service="shop/web").status == 403

        page.cluster.fairway(
            *["auth", "rule", "create", "ops", "--provider", "corp", "--group", "shop-devs", "--role", "deployer"]
        )
        page.cluster.fairway("auth", "rule", "rm", "devs")  # the certificate is refused now, so the login is refreshed
        page.until(lambda: visitor.call("ScaleService", service="shop/web", replicas=2).status == 200, "refreshed")
        stolen = dict(visitor.cookies)
        assert visitor.ask("/auth/signout", "").status == 204
        visitor.cookies = stolen
        assert visitor.call("GetCaller").status == 401
        assert at_provider("/seen") == "device_code refresh_token revoked"


def test_the_process_has_no_powers_and_its_name_to_itself(page):
    status = page.lab.run_in("host-1", ["cat", f"/proc/{page_process(page, 'host-1')}/status"]).stdout
    assert re.findall(r"^(?:Uid|CapPrm|NoNewPrivs):\s+(\w+)", status, re.MULTILINE) == ["1900019710", "0" * 16, "1"]
    state = page.cluster.json("ui", "status")
    assert (state["url"], state["voters"], state["problems"]) == (f"https://{NAME}/", list(HOSTS), [])
    assert page.get(f"http://{NAME}/").status == 308
    thief = page.compose("thief", {"web": service("web", 0, routes=[{"hosts": NAME, "path": "/static"}])})
    assert "the name of Fairway's web page" in page.cluster.deploy(thief, ok=False).stderr
    for wrong, words in {"mark.test": "has a route", "https://a.test": "no URL", "a b": "host name"}.items():
        assert words in page.cluster.refused("ui", "enable", wrong)
    assert "no issuer" in page.cluster.refused("ui", "enable", NAME, "--tls", "nobody")
    assert "allow_from" in page.cluster.refused("ui", "enable", NAME, "--allow-from", "office")
    (route,) = (each for each in page.cluster.json("route", "ls") if each["host"] == NAME)
    addresses = [each.removesuffix(f":{WEB_PAGE_PORT}") for each in route["backends"][0]["addresses"]]
    probe = f"import socket\nprint([socket.socket().connect_ex((each, {WEB_PAGE_PORT})) > 0 for each in {addresses}])"
    assert page.cluster.fairway("exec", "shop/web.1", "--", "python3", "-Sc", probe).stdout.strip() == str([True] * 3)


@pytest.mark.release
def test_only_allowed_addresses_are_served(page):
    page.cluster.fairway("ui", "enable", NAME, "--allow-from", "192.0.2.0/24")
    assert page.cluster.json("ui", "enable", NAME)["allow_from"] == ["192.0.2.0/24"]
    page.until(lambda: Visitor(page).ask("/").status == 403, "refused")
    page.cluster.fairway("ui", "enable", NAME, "--allow-from", "all")
    page.until(lambda: all(Visitor(page, each).ask("/").status == 200 for each in HOSTS), "served")


@pytest.mark.release
def test_both_pages_outlive_the_leader(page):
    secret, leader = token(page, "dora", "viewer"), page.cluster.leader()
    via = next(each for each in HOSTS if each != leader)
    visitors = [Visitor(page, via) for _ in range(6)]
    for each in visitors:
        assert each.sign_in(token=secret).status == 303
    environment = {"PATH": os.environ["PATH"], "FAIRWAY_TOKEN": secret, "FAIRWAY_ADDRESS": page.lab.address(leader)}
    command = [sys.executable, "-m", "cli.main", "ui", "--no-browser"]
    with contextlib.ExitStack() as stack:
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "text": True}
        ui = stack.enter_context(page.lab.popen("client", command, env=environment, cwd=ROOT, **pipes))
        stack.callback(ui.terminate)
        link, jar = ui.stdout.readline().strip(), str(Path(page.folder, "cookies"))
        curl = ["curl", "-sS", "--noproxy", "*", "-b", jar, "-c", jar]
        key = page.lab.run_in("client", [*curl, "-w", "%{redirect_url}", link]).stdout.partition("#key=")[2]
        curl += ["-H", f"Fairway-Key: {key}", "--json", '{"follow": true}']
        api = link.partition("/auth/")[0] + API
        events = stack.enter_context(page.lab.popen("client", [*curl, "-N", f"{api}ListEvents"], **pipes))
        stack.callback(events.kill)
        events.stdout.readline()
        stack.callback(page.cluster.make_whole)
        for each in visitors:  # the proxy has just used its connections to every voter
            assert each.call("ListApps").status == 200
        page.lab.kill(leader)
        assert {each.ask("/auth/signin").status for each in visitors} <= {200, 303}
        assert json.loads(events.communicate(timeout=60)[0].splitlines()[-1])["error"]["code"] == "unavailable"
        page.until(lambda: page.cluster.has_quorum(via), "another voter leads")
        assert '"shop"' in page.lab.run_in("client", [*curl[:-1], "{}", f"{api}ListApps"]).stdout
        statuses = [each.call("ListApps").status for each in visitors]
        assert set(statuses) == {200, 401}
        for each in (each for each, status in zip(visitors, statuses, strict=True) if status == 401):
            assert each.sign_in(token=secret).status == 303
            assert each.call("ListApps").status == 200
