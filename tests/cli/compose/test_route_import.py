"""Labels of Traefik and Caddy as routes. tests/ingress/gateway_cases.py has the cases for HTTPRoute files."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from cli.compose.problems import ComposeRefused
from cli.compose.project import parse
from spec.http.matching import Request, mismatch
from spec.http.routes import precedence

R, M, S = (f"traefik.http.{each}" for each in ("routers", "middlewares", "services"))
SITE, USES = f"{R}.a.rule=Host(`a.test`)", f"{R}.a.middlewares=m"
LAN = f"{M}.m.ipAllowList.sourceRange=10.0.0.0/8"
CADDY = ("caddy=a.test", "caddy.reverse_proxy={{upstreams 81}}")


def project(*labels, http="port: 80, from_labels: true", other=(), folder=Path("/shop")):
    """The labels begin in line 7."""
    text = f"services:\n  other: {{image: a, labels: {json.dumps(other)}}}\n  web:\n    image: a\n"
    text += f"    x-fairway: {{http: {{{http}}}}}\n    deploy: {{labels: [\n"
    text += "".join(f"      {json.dumps(each)},\n" for each in labels) + "      ]}\n"
    return parse(text, "compose.yaml", folder, {})


def routes(*labels, **options):
    return list(project(*labels, **options).spec.services["web"].http.routes)


def taken(found, path, scheme="http"):
    request = Request("GET", path, {"x-forwarded-proto": scheme}, {})
    return next(
        each for each in sorted(found, key=precedence) if "a.test" in each.hosts and not mismatch(each, request)
    )


def test_labels_alone_make_no_routes():
    services = project(SITE, http="from_labels: false", other=CADDY).spec.services
    assert not any(each.HasField("http") for each in services.values())


@pytest.mark.parametrize(
    ("labels", "written"),
    [
        ([SITE, f"{S}.s.loadbalancer.server.port=81"], "port: 81"),
        (
            [f"{SITE} && (Method(`get`) && Header(`A`, `1`)) && Query(`b=2`)"],
            "methods: GET, headers: {a: 1}, query: {b: 2}",
        ),
        ([f"{SITE} && PathRegexp(`x$$`)"], "path_pattern: '.*(?:x$$).*'"),
        ([SITE, f"{R}.a.tls.certResolver=le"], "tls: letsencrypt"),
        (
            [SITE, f"{R}.a.middlewares=c@docker", f"{M}.c.chain.middlewares=m,z", LAN, f"{M}.z.compress=true"],
            "allow_from: 10.0.0.0/8, compress: true",
        ),
        (
            [SITE, USES, f"{M}.m.ratelimit.average=5", f"{M}.m.ratelimit.burst=9"],
            "rate_limit: {requests: 5, burst: 9, per: 1s, by: client}",
        ),
        (
            [SITE, USES, f"{M}.m.forwardauth.address=http://other:9/v"],
            "auth: {external: {service: other, port: 9, path: /v}}",
        ),
        ([SITE, USES, f"{M}.m.addprefix.prefix=/v1"], "rewrite: {prefix: /v1/}"),
        ([SITE, USES, f"{M}.m.replacepath.path=/v1"], "rewrite: {path: /v1}"),
        ([SITE, USES, f"{M}.m.buffering.maxRequestBodyBytes=9"], "max_body_size: 9"),
        (
            [SITE, USES, f"{M}.m.headers.stsSeconds=9", f"{M}.m.headers.accessControlAllowOriginList=*"],
            "response_headers: {set: {strict-transport-security: max-age=9}}, cors: '*'",
        ),
        (
            [
                f"{SITE} && PathPrefix(`/x/y`)",
                f"{USES},h",
                f"{M}.m.stripprefix.prefixes=/x",
                f"{M}.h.headers.customRequestHeaders.B=",
            ],
            "path: /x/y, rewrite: {prefix: /y}, request_headers: {set: {x-forwarded-prefix: /x}, remove: b}",
        ),
        (
            [
                SITE,
                f"{R}.a.tls.certresolver=le",
                f"{R}.b.rule=Host(`a.test`)",
                f"{R}.b.middlewares=m",
                f"{M}.m.redirectscheme.scheme=https",
            ],
            "tls: letsencrypt",
        ),
        (CADDY, "port: 81, tls: letsencrypt"),
        (["caddy=http://a.test, a.test", CADDY[1], "caddy.tls=internal"], "port: 81, tls: cluster, allow_http: true"),
        (
            [
                "caddy_1=a.test:80",
                "caddy_1.handle_path=/x/*",
                "caddy_1.handle_path.0_reverse_proxy=other:9",
                "caddy_1.header.A=1",
            ],
            "path: /x/, rewrite: {prefix: /}, backends: [{service: other, port: 9}], response_headers: {set: {a: 1}}",
        ),
        (
            ["caddy=a.test:80", "caddy.redir=https://b.test{uri} permanent"],
            "redirect: {scheme: https, host: b.test, status: 301}",
        ),
    ],
)
def test_labels_give_the_route_that_one_would_write(labels, written):
    (found,) = routes(*labels)
    assert [found] == routes(http=f"port: 80, routes: [{{name: {found.name}, hosts: a.test, {written}}}]")


@pytest.mark.parametrize(
    ("labels", "words"),
    [
        ([SITE, USES, f"{M}.m.basicauth.users=anna:hidden"], "basicauth.users needs its users in a secret"),
        ([SITE, USES, f"{M}.m.plugin.bouncer.enabled=true"], "plugin.bouncer.enabled has no equivalent"),
        ([SITE, USES, LAN, f"{M}.m.ipallowlist.ipstrategy.depth=2"], "depth has no equivalent"),
        ([SITE, USES, f"{M}.m.ipallowlist.sourcerange=,"], "needs addresses"),
        ([SITE, USES, f"{M}.m.ipallowlist.sourcerange=lan"], "allow_from"),
        ([SITE, USES, f"{M}.m.forwardauth.address=http://gone"], "names 'gone'"),
        ([SITE, USES, f"{M}.m.stripprefix.prefixes=/x"], "needs a router with Path"),
        ([SITE, LAN, f"{M}.n.ipallowlist.sourcerange=::/0", f"{USES},n"], "several middlewares"),
        ([SITE, f"{M}.m.chain.middlewares=m", USES], "contains itself"),
        ([SITE, f"{USES}@file"], "names m@file"),
        ([SITE, f"{R}.a.entrypoints=vpn"], "names vpn"),
        ([SITE, f"{R}.a.tls.options=mutual"], "tls.options has no equivalent"),
        ([SITE, f"{R}.a.middleware=m"], "middleware has no equivalent"),
        ([SITE, f"{R}.a.service=api@internal"], "names api@internal"),
        ([SITE, "traefik.tcp.routers.a.rule=HostSNI(`*`)"], "has no equivalent"),
        ([SITE, "traefik.enable=false"], "is false"),
        ([f"{SITE} && ClientIP(`10.0.0.0/8`)"], "uses ClientIP"),
        ([f"{SITE} && !Path(`/x`)"], "uses !"),
        ([f"{SITE} &&"], "is not a rule"),
        ([f"{R}.a.rule=Host(``)"], "is not a rule"),
        ([f"{R}.a.rule={'(' * 999}"], "levels of brackets"),
        ([SITE + " && Path(`/a`, `/b`)" * 30], "alternatives"),
        (
            [f"{SITE} && Method(`POST`)", f"{R}.a.priority=99", f"{R}.b.rule=Host(`a.test`) && Path(`/x`)"],
            "must come after a",
        ),
        ([*CADDY, "caddy.basic_auth.anna=hidden"], "basic_auth.anna has no equivalent"),
        ([*CADDY, "caddy.import=guard"], "import has no equivalent"),
        ([CADDY[0], "caddy.reverse_proxy=@lan {{upstreams}}"], "must be [PATH]"),
        ([CADDY[1], "caddy=a.test:8443"], "is not a host name"),
    ],
)
def test_the_last_label_is_refused_with_its_line(labels, words):
    with pytest.raises(ComposeRefused) as refused:
        project(*labels)
    (line,) = str(refused.value).splitlines()
    assert line.startswith(f"compose.yaml:{6 + len(labels)}: ") and words in line and "hidden" not in line


@pytest.mark.parametrize("rule", ["Host(`a.test`) && PathPrefix(`/admin`)", "PathPrefix(`/admin`)"])
def test_a_guard_keeps_all_paths_that_it_had(rule):
    below = f"{R}.c.rule=Host(`a.test`) && PathPrefix(`/admin/open`)"
    found = routes(SITE, f"{R}.b.rule={rule}", f"{R}.b.middlewares=m", below, other=[LAN])
    guarded = {"/": False, "/admin": True, "/admin/x": True, "/admin.php": True, "/admin/open": False}
    assert {path: bool(taken(found, path).allow_from) for path in guarded} == guarded


def test_an_exception_from_a_guard_does_not_grow():
    found = routes(SITE, USES, LAN, f"{R}.b.rule=Host(`a.test`) && PathPrefix(`/open/`)")
    assert [taken(found, path).redirect.path for path in ("/open", "/open/")] == ["/open/", ""]


def test_a_guard_with_priority_still_hides_a_longer_path():
    assert taken(
        routes(SITE, USES, LAN, f"{R}.a.priority=99", f"{R}.b.rule=Host(`a.test`) && Path(`/x`)"), "/x"
    ).allow_from


def test_a_router_for_http_opens_nothing_on_https():
    found = routes(SITE, USES, LAN, f"{R}.a.tls.certresolver=le", f"{R}.b.rule=Host(`a.test`) && Path(`/x`)")
    assert taken(found, "/x", "https").allow_from and not taken(found, "/x").allow_from


def test_a_guard_of_the_site_on_another_service_is_not_lost():
    with pytest.raises(ComposeRefused, match="is part of an imported site"):
        project(*CADDY, other=[CADDY[0], "caddy.import=guard"])


def test_options_stand_for_the_files_of_traefik():
    http = "port: 80, from_labels: {tls: cluster, middlewares: {m@file: {allow_from: 10.0.0.0/8}}}"
    (found,) = routes(f"{SITE} || Host(`b.test`)", f"{USES}@file", http=http)
    assert (found.tls.issuer, found.allow_from, found.hosts) == ("cluster", ["10.0.0.0/8"], ["a.test", "b.test"])


ROUTE = "kind: HTTPRoute\nmetadata: {name: a}\nspec:\n  hostnames: [a.test]\n  rules:\n  - backendRefs: [{name: web}]\n"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "compose.yaml:5: .* without an HTTPRoute"),
        ("a: [", "r.yaml:1: .*not valid YAML"),
        ("- a", "r.yaml:1: must be a mapping"),
        (f"{ROUTE}    filters: [{{type: ExtensionRef}}]", "r.yaml:7: .* is ExtensionRef"),
        (f"{ROUTE}    matches: [{{heders: []}}]", "r.yaml:7: .*heders has no equivalent"),
        (f"{ROUTE}---\nkind: SecurityPolicy", "r.yaml:8: kind is SecurityPolicy"),
        (ROUTE.replace("name: a", "name: a, annotations: {plugins: auth}"), "r.yaml:2: .*plugins has no equivalent"),
    ],
)
def test_a_gateway_file_is_refused_with_its_own_line(tmp_path, text, words):
    (tmp_path / "r.yaml").write_text(text)
    with pytest.raises(ComposeRefused, match=words):
        project(http="port: 80, from_gateway: r.yaml", folder=tmp_path)


def test_a_route_without_its_gateway_is_plain_unless_it_gets_tls(tmp_path):
    (tmp_path / "r.yaml").write_text(ROUTE, encoding="utf-8-sig", newline="\r\n")
    assert "plain HTTP" in project(http="port: 80, from_gateway: r.yaml", folder=tmp_path).warnings[0]
    assert routes(http="port: 80, from_gateway: {file: r.yaml, tls: cluster}", folder=tmp_path)[0].tls.issuer
