"""Two tenants with the same names for everything, on real hosts."""

from __future__ import annotations

import json
import os
import unittest.mock

import pytest

from lab import images
from net.addresses import ipv6_of
from tests.ingress.edge import service

pytestmark = pytest.mark.lab

PORTS = {"red": 9401, "blue": 9402}
# Port 8000 is plain, and 8001 is in the mesh. Both answer with the tenant's name.
SERVE = "echo $$TENANT >/tmp/index.html; httpd -p 8001 -h /tmp; exec httpd -f -p 8000 -h /tmp"
ASK = 'for url; do echo "$(timeout 5 wget -qO- "$url" 2>/dev/null)"; done'


def app_of(tenant):
    def on(host, **http):
        return {
            "image": "busybox:1",
            "command": ["sh", "-c", SERVE],
            "init": True,
            "environment": {"TENANT": tenant},
            "expose": [8000],
            "networks": {"default": {"aliases": [f"alias-{host}"]}},
            "deploy": {
                "placement": {"constraints": [f"node.hostname == {host}"]},
                "resources": {"limits": {"memory": "64m"}},
            },
            "x-fairway": {"http": {"port": 8001, "mesh": True, **http}},
        }

    route = {"hosts": f"{tenant}.teams.test", "tls": "cluster", "allow_http": True, "access_log": True}
    web = on("host-1", routes=[route]) | {"ports": [f"{PORTS[tenant]}:8000"]}
    return {"name": "shop", "services": {"web": web, "db": on("host-2")}}


class Tenant:
    def __init__(self, edge, name):
        self.edge, self.name = edge, name

    def fairway(self, *arguments, **options):
        with unittest.mock.patch.dict(os.environ, FAIRWAY_TENANT=self.name):
            return self.edge.cluster.fairway(*arguments, **options)

    def json(self, *arguments):
        return json.loads(self.fairway(*arguments, "-o", "json").stdout)

    def apply(self, content, *command):
        path = self.edge.folder / f"{self.name}.json"
        path.write_text(json.dumps(content))
        self.fairway(*command, str(path))

    def addresses(self):
        """Of its services and tasks, in both families."""
        prefix = self.edge.cluster.json("status")["cluster"]["network"]["ipv6_prefix"]
        found = [self.json("show", f"shop/{name}")["service"]["vip"] for name in ("web", "db")]
        found += [task["address"] for task in self.json("ps", "shop")]
        return found + [f"[{ipv6_of(prefix, each)}]" for each in found]

    def answers(self, source, hosts, ports=(8000, 8001)):
        """Who answers a task, for each host and port; "" where nobody does."""
        urls = [f"http://{host}:{port}/" for host in hosts for port in ports]
        return self.fairway("exec", f"shop/{source}", "--", "sh", "-c", ASK, "ask", *urls).stdout.split("\n")[:-1]


@pytest.fixture(scope="module")
def tenants(edge):
    made = [Tenant(edge, name) for name in PORTS]
    try:
        for each in made:
            grants = ("--domain", f"{each.name}.teams.test", "--port-range", str(PORTS[each.name]))
            edge.cluster.fairway("tenant", "create", each.name, *grants)
            each.fairway("image", "load", str(images.build("busybox")))
            each.apply(app_of(each.name), "deploy", "--timeout", "100s", "--settle", "0s")
        wildcard = {"hosts": "*.teams.test", "respond": {"status": 200, "text": "default\n"}}
        edge.deploy("teams", {"web": service("web", 0, routes=[wildcard])})
        yield made
    finally:
        edge.cluster.let_go("teams")
        for each in made:
            each.fairway("rm", "shop", ok=False)

        def removed():
            left = {each.name for each in made}.intersection(edge.cluster.fairway("tenant", "ls", "-q").stdout.split())
            return all(edge.cluster.fairway("tenant", "rm", name).returncode == 0 for name in left)

        edge.cluster.wait(removed, "the tenants are gone")


def test_a_task_reaches_its_own_tenant_and_no_task_of_the_other(edge, tenants):
    addresses = {each: each.addresses() for each in tenants}
    names = ["web", "db", "alias-host-1", "alias-host-2", "tasks.db", "web.shop", "db.shop.fairway.internal"]
    for own, other in (tenants, tenants[::-1]):
        foreign = [*addresses[other], f"web.shop.{other.name}.fairway.internal"]
        for source in ("web", "db"):  # each is on the host of one foreign task, and not on that of the other

            def answers(hosts, own=own, source=source):
                return set(own.answers(source, hosts))

            edge.until(lambda own=own: answers([*names, *addresses[own]]) == {own.name}, "it reaches its own")
            assert answers(foreign) == {""}
    red, _ = tenants
    assert red.answers("db", [edge.lab.address("host-1")], [PORTS["blue"]]) == ["blue"]  # published ports are public
    assert red.json("net", "trace", "shop/web", "shop/db:8000")["reached"]


def test_a_connection_between_tenants_needs_both_policies(edge, tenants):
    red, blue = tenants

    def policy(tenant, **rules):
        tenant.apply({"policies": [{"name": "partners", "selects": {}, **rules}]}, "net", "policy", "apply")

    def blue_answers():
        return {answer for source in ("web", "db") for answer in red.answers(source, targets)}

    targets = blue.addresses()
    try:
        policy(blue, ingress=[{}, {"from": [{"tenant": "red"}]}])
        policy(red, egress=[{}, {"to": [{"tenant": "blue"}]}])
        edge.until(lambda: blue_answers() == {"blue"}, "both agree")
        assert red.answers("web", ["db.shop.blue.fairway.internal"]) == ["blue"] * 2
        assert set(blue.answers("web", red.addresses())) == {""}
        policy(red, egress=[{}])
        edge.until(lambda: blue_answers() == {""}, "blue's rule alone opens nothing")
    finally:
        for each in tenants:
            each.fairway("net", "policy", "rm", "partners", ok=False)


def test_each_tenant_has_its_own_routes_logs_and_faults(edge, tenants):
    red, blue = tenants

    def body(url, host=""):
        return edge.get(url, via="host-3", headers={"Host": host} if host else {}).body

    for each in tenants:
        edge.wait_for_tls(f"{each.name}.teams.test")
        for host in ("{}.teams.test", "{}.Teams.TEST.", "{}.teams.test:8443", "{}.teams.test.:80"):
            assert body("http://any/", host.format(each.name)).decode() == f"{each.name}\n"
    assert body("https://red.teams.test/", "blue.teams.test") == b"blue\n"  # as on a connection that is reused
    assert body("http://green.teams.test/") == b"default\n"
    assert edge.get("http://www.red.teams.test/").status == 404
    (route,) = red.json("route", "ls")
    assert (route["name"], route["host"], bool(route["expires_unix_ms"])) == ("shop/web/1", "red.teams.test", True)
    edge.until(lambda: "blue.teams.test" in blue.fairway("route", "logs", "shop").stdout, "the log is written")
    edge.until(lambda: "red.teams.test" in red.fairway("route", "logs").stdout, "the log is written")
    assert "blue" not in red.fairway("route", "logs").stdout
    for each, status in zip(tenants, ("418", "503"), strict=True):
        each.fairway("fault", "create", "broken", "--service", "shop/web", "--abort", status, "--for", "5m")
    edge.until(lambda: edge.get("http://blue.teams.test/").status == 503, "the faults have begun")
    assert edge.get("http://red.teams.test/").status == 418
    for each in tenants:
        each.fairway("fault", "rm", "broken")
    refused = red.fairway("chaos", "disk", "shop/db", "--path", "/tmp", "--size", "1m", ok=False)
    assert "other tenants use too" in refused.stderr
