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
            "auth: {external: {service: other, port: 9, path: /v, method: GET}}",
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
        ([SITE, "traefik.constraint-label=public", "traefik.docker.lbswarm=true", "traefik.backend=a"], ""),
        ([f"{R}.a.rule=HostRegexp(`^a\\.test$$`)"], ""),
        (
            [SITE, f"{R}.a.entrypoints=web-secure", f"{R}.a.tls.certresolver=le", f"{R}.a.tls.domains[0].main=test"],
            "tls: letsencrypt",
        ),
        ([SITE, f"{R}.a.service=noop@internal"], "respond: 404"),
        ([SITE, f"{S}.s.loadbalancer.server.scheme=https"], "protocol: https, backend_tls: {verify: false}"),
        (
            [SITE, f"{S}.s.loadbalancer.passhostheader=false", f"{S}.s.loadbalancer.healthcheck.path=/"],
            "rewrite: {host: web}",
        ),
        ([SITE, USES, f"{M}.m.headers.customrequestheaders.Host=b.test"], "rewrite: {host: b.test}"),
        ([SITE, USES, f"{M}.m.stripprefix.prefixes=/x,/y"], "rewrite: {pattern: '^(?:/x|/y)'}"),
        (
            [
                SITE,
                f"{R}.a.tls.certresolver=le",
                USES,
                f"{M}.m.headers.SSLRedirect=true",
                f"{M}.m.headers.frameDeny=true",
            ],
            "tls: letsencrypt, response_headers: {set: {x-frame-options: DENY}}",
        ),
        (
            [SITE, f"{R}.a.tls.certresolver=le", f"{R}.b.rule=Host(`a.test`)", f"{R}.b.middlewares=https-redirect"],
            "tls: letsencrypt",
        ),
        (
            [SITE, USES, f"{M}.m.redirectregex.regex=/a(.*)", f"{M}.m.redirectregex.replacement=/b$${{1}}"],
            "redirects: [{pattern: '/a(.*)', replacement: '/b$${1}'}]",
        ),
        (
            [
                SITE,
                USES,
                f"{M}.m.forwardauth.address=http://other/v?a=1",
                f"{M}.m.forwardauth.authResponseHeadersRegex=^X-A-",
            ],
            "auth: {external: {service: other, port: 80, path: '/v?a=1', method: GET, headers: X-A-*}}",
        ),
        (
            [
                "traefik.tcp.routers.a.rule=HostSNI(`a.test`)",
                "traefik.tcp.routers.a.tls.passthrough=true",
                "traefik.tcp.routers.a.middlewares=m",
                "traefik.tcp.middlewares.m.ipallowlist.sourcerange=10.0.0.0/8",
                "traefik.tcp.services.a.loadbalancer.server.port=8443",
            ],
            "tcp: passthrough, port: 8443, allow_from: 10.0.0.0/8",
        ),
        (
            ["traefik.tcp.routers.a.rule=HostSNI(`a.test`)", "traefik.tcp.routers.a.tls.certresolver=le"],
            "tcp: terminate, tls: letsencrypt",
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
        ([SITE, USES, f"{M}.m.basicauth.users=anna:hidden"], "basicauth.users must be USER:HASH"),
        ([SITE, USES, f"{M}.m.plugin.bouncer.enabled=true"], "plugin.bouncer.enabled has no equivalent"),
        ([SITE, USES, LAN, f"{M}.m.ipallowlist.ipstrategy.depth=2"], "depth has no equivalent"),
        ([SITE, USES, f"{M}.m.ipallowlist.sourcerange=,"], "needs addresses"),
        ([SITE, USES, f"{M}.m.ipallowlist.sourcerange=lan"], "allow_from"),
        ([SITE, USES, f"{M}.m.forwardauth.address=http://gone"], "names 'gone'"),
        ([SITE, LAN, f"{M}.n.ipallowlist.sourcerange=::/0", f"{USES},n"], "several middlewares"),
        ([SITE, f"{M}.m.chain.middlewares=m", USES], "contains itself"),
        ([SITE, f"{USES}@file"], "names m@file"),
        ([SITE, f"{R}.a.entrypoints=vpn"], "names vpn"),
        ([SITE, f"{R}.a.tls.options=mutual"], "tls.options has no equivalent"),
        ([SITE, f"{R}.a.middleware=m"], "middleware has no equivalent"),
        ([SITE, f"{R}.a.service=api@internal"], "names api@internal"),
        ([SITE, "traefik.tcp.routers.a.rule=HostSNI(`*`)"], "publish a port"),
        ([SITE, "traefik.enable=false"], "is false"),
        ([f"{SITE} && ClientIP(`10.0.0.0/8`)"], "uses ClientIP"),
        ([f"{SITE} && !Method(`GET`)"], "uses !"),
        ([SITE, USES, f"{M}.m.basicauth.usersfile=/users"], "needs its users in a secret"),
        ([SITE, USES, f"{M}.m.redirectregex.replacement=/", f"{M}.m.redirectregex.regex=(?!a)"], "uses lookaround"),
        ([SITE, USES, f"{M}.m.redirectregex.regex=a", f"{M}.m.redirectregex.replacement=$$1"], "names the group 1"),
        ([SITE, f"{R}.a.tls.certresolver=le", f"{R}.a.middlewares=https-redirect"], "names https-redirect"),
        ([f"{R}.a.rule=HostRegexp(`^a\\..+`)"], "neither a list of names"),
        (["traefik.tcp.routers.a.rule=HostSNI(`a.test`)"], "needs tls"),
        ([SITE, "traefik.frontend.auth.basic=hidden"], "has no equivalent"),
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


@pytest.mark.parametrize("label", ["sticky=true", "sticky.cookie=true", "sticky.cookie.secure=true"])
def test_every_spelling_of_sticky_sets_a_cookie(label):
    assert project(SITE, f"{S}.s.loadbalancer.{label}").spec.services["web"].http.sticky_cookie == "sticky"


def test_users_of_a_label_become_a_secret():
    made = project(SITE, USES, f"{M}.m.basicauth.users=a:{{SHA}}{'A' * 27}=, b:{{SHA}}{'B' * 26}A=").spec
    assert made.services["web"].http.routes[0].basic_auth.name == made.files[0].name == "shop_traefik-m"
    assert [line[:2] for line in made.files[0].content.splitlines()] == [b"a:", b"b:"]


def test_a_router_may_lead_to_another_service():
    (found,) = routes(SITE, f"{R}.a.service=o", other=[f"{S}.o.loadbalancer.server.port=9"])
    assert [(each.service, each.port) for each in found.backends] == [("other", 9)]


def test_the_only_exposed_port_is_the_default():
    text = (
        f"services: {{web: {{image: a, expose: [81], labels: ['{SITE}'], x-fairway: {{http: {{from_labels: true}}}}}}}}"
    )
    assert parse(text, "compose.yaml", Path("/shop"), {}).spec.services["web"].http.port == 81


@pytest.mark.parametrize(
    ("pattern", "hosts"),
    [
        ("{any:.+}", []),
        ("{name:[a-z]{1,9}}.a.test", ["*.a.test"]),
        (r"^(www\.)?(a|b)\.test$$", ["www.a.test", "www.b.test", "a.test", "b.test"]),
        (r"^(.+\.)?a\.test$$", ["*.a.test", "a.test"]),
    ],
)
def test_host_regexp_gives_names_and_wildcards(pattern, hosts):
    assert sorted(host for each in routes(f"{R}.a.rule=HostRegexp(`{pattern}`)") for host in each.hosts) == sorted(
        hosts
    )


def test_a_wildcard_that_grew_does_not_hide_a_guard():
    assert taken(routes(SITE, USES, LAN, f"{R}.b.rule=HostRegexp(`^[0-9]+[.]?x\\.test$$`)"), "/").allow_from


def test_a_path_after_not_stays_closed_or_behind_its_guard():
    guarded = f"{R}.b.rule=Host(`a.test`) && PathPrefix(`/admin`)", f"{R}.b.middlewares=m", LAN
    found = routes(f"{SITE} && !(PathPrefix(`/admin`) || PathPrefix(`/metrics`))", *guarded)
    assert all(taken(found, path).allow_from for path in ("/admin", "/admin/x", "/admin.php"))
    assert [taken(found, path).respond.status for path in ("/", "/metrics", "/metrics.txt")] == [0, 404, 404]


HTTPS = (f"{R}.b.rule=Host(`a.test`)", f"{R}.b.tls.certresolver=letsencrypt")
ALWAYS = (f"{M}.m.redirectregex.regex=^http://(.*)", f"{M}.m.redirectregex.replacement=https://$$1")


@pytest.mark.parametrize(
    ("labels", "words"),
    [
        ([SITE], "without HTTPS, for a.test; for HTTPS, set x-fairway.http.from_labels.tls"),
        ([f"{R}.a.rule=Path(`/`)"], "without HTTPS, for any host name"),
        ([SITE, USES, f"{M}.m.redirectscheme.scheme=https"], "without HTTPS, for a.test"),
        ([SITE, *HTTPS], "over plain HTTP too, for a.test"),
        (["caddy=http://a.test", CADDY[1]], "without HTTPS, for a.test"),
        ([SITE, USES, *ALWAYS, *HTTPS], ""),
        (HTTPS, ""),
    ],
)
def test_plain_http_gets_a_warning(labels, words):
    assert [words in each for each in project(*labels).warnings] == [True] * bool(words)


@pytest.mark.parametrize("label", [SITE, "traefik.tcp.routers.a.rule=x", "traefik.frontend.rule=x", CADDY[0]])
def test_routers_that_nobody_reads_get_a_warning(label):
    (warning,) = project(label, http="port: 80").warnings
    assert warning.startswith("compose.yaml:7: ") and "web lacks x-fairway.http.from_labels" in warning
    assert not project(label, http="port: 80, from_labels: false").warnings
    assert not project(label, "traefik.enable=false", http="port: 80").warnings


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


def test_the_usual_labels_of_a_swarm_stack_are_imported():
    made = project(
        *(SITE, USES, "traefik.constraint-label=public"),
        *(f"{M}.m.redirectregex.regex=^http://a.test/$$", f"{M}.m.redirectregex.replacement=http://a.test/app/"),
        *(f"{S}.s.loadbalancer.server.port=8000", f"{S}.s.loadbalancer.sticky=true"),
        http="from_labels: true",
    )
    http = made.spec.services["web"].http
    assert (http.port, http.sticky_cookie) == (8000, "sticky")
    assert [(each.pattern, each.replacement) for each in http.routes[0].redirects] == [
        ("^http://a.test/$", "http://a.test/app/")
    ]


@pytest.mark.parametrize("passed", ["authResponseHeaders=X-User-Id", "authResponseHeadersRegex=^X-User-"])
def test_a_header_that_is_cleared_for_the_login_service_to_set_stays_set(passed):
    login = (f"{M}.m.forwardauth.address=http://other/v", f"{M}.m.forwardauth.{passed}")
    labels = (SITE, f"{R}.a.middlewares=clear,m", *login, f"{M}.clear.headers.customrequestheaders.X-User-Id=")
    (found,) = routes(*labels)
    assert found.external_auth == routes(SITE, USES, *login)[0].external_auth and not found.request_headers.remove
    with pytest.raises(ComposeRefused, match="must list authentication before"):
        routes(*labels, f"{M}.clear.headers.customrequestheaders.X-Other=")


@pytest.mark.parametrize("users", ["BASIC_AUTH_PW", "ann:098f6bcd4621d373cade4e832627b4f6", "ann:$$2y$$05", ""])
def test_users_that_did_not_survive_their_quoting_stop_the_deploy(users):
    with pytest.raises(ComposeRefused, match=r"compose.yaml:9: "):
        project(SITE, USES, f"{M}.m.basicauth.users={users}")
