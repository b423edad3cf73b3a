"""The same labels in Traefik and in Fairway: a client and the service must see the same."""

from __future__ import annotations

import base64
import contextlib
import json
import subprocess
from pathlib import Path

import pytest

from cli.compose.project import parse
from lab.conda_programs import program
from tests.proxy.lone import APP, PORT, PROXY

pytestmark = [pytest.mark.root, pytest.mark.release]
TRAEFIK_PORT = 8080
SITE = "Host(`site.test`)"


def redirect(regex, replacement, **more):
    return {"redirectregex": {"regex": regex, "replacement": replacement, **more}}


def replace(regex, replacement):
    return {"replacepathregex": {"regex": regex, "replacement": replacement}}


def headers(side, value):
    return {"headers": {f"custom{side}headers": {"x-mark": value}}}


# Routers as (rule, middlewares), and the requests for them.
CASES = {
    "www": (
        [(f"{SITE} || Host(`www.site.test`)", [redirect(r"^https?://www\.(.+)", "https://${1}", permanent="true")])],
        ["/a", "www.site.test/", "www.site.test/a%20b%2Cc?d=%2F&e", "POST www.site.test/a", "HEAD www.site.test/a"],
    ),
    "well-known": (
        [
            (
                SITE,
                [
                    redirect("https?://([^/]*)/.well-known/(card|cal)dav", "https://${1}/dav/"),
                    redirect("https?://([^/]*)(/.well-known[^#]*)", "https://${1}/index${2}"),
                ],
            )
        ],
        ["/", "/.well-known/caldav", "PROPFIND /.well-known/carddav?a", "/.well-known/other?a=1"],
    ),
    "slash": (
        [
            (
                f"{SITE} && PathPrefix(`/app`)",
                [
                    redirect("^http(s?)://([^/]*)/app($|[?].*)", "http${1}://${2}/app/${3}"),
                    {"stripprefix": {"prefixes": "/app"}},
                    {"addprefix": {"prefix": "/v1"}},
                ],
            )
        ],
        ["/app", "/app?a=1", "/app/", "/app/x?a=1", "/other"],
    ),
    "no change": ([(SITE, [redirect("^(.*)/$", "$1/"), redirect("^/a", "/b")])], ["/a", "/a/"]),
    "relative": ([(SITE, [redirect("^http://site.test/$", "/ui/")])], ["/", "/?a", "/ui/"]),
    "groups": ([(SITE, [replace("^/en(/(.*))?$", "/$2")])], ["/en", "/en/", "/en/a/b?c=d", "/en/a%20b", "/end"]),
    "no slash": ([(SITE, [replace("^/old(.*)", "$1")])], ["/old", "/old/a"]),
    "every match": ([(SITE, [replace("(?P<x>[a-z])_", "${x}-")])], ["/a_b_c?d_e"]),
    "strip": ([(SITE, [{"stripprefix": {"prefixes": "/a,/b"}}])], ["/", "/a", "/a/x", "/bx", "/c/a"]),
    "strip by pattern": ([(SITE, [{"stripprefixregex": {"regex": "/v[0-9]+"}}])], ["/v1", "/v22/x", "/x/v1"]),
    "headers": (
        [(SITE, [headers(side, value) for side in ("request", "response") for value in "12"])],
        ["/"],
    ),
    "not": (
        [
            (f"{SITE} && !PathPrefix(`/api`) && !Path(`/metrics`)", [headers("request", "site")]),
            (f"{SITE} && PathPrefix(`/api`)", [headers("request", "api")]),
        ],
        ["/", "/api", "/api/x", "/metrics", "/metrics/x"],
    ),
    "hosts": (
        [(r"HostRegexp(`^.+\.site\.test$`)", [headers("request", "any")]), ("Host(`a.site.test`)", [])],
        ["/", "a.site.test/", "b.c.site.test/"],
    ),
    "password": (
        [(SITE, [{"basicauth": {"users": "a:{SHA}6dcfXufJLW3J6S/9rRe4vUlBj5g="}}])],
        ["/", "a:b@site.test/", "a:c@site.test/"],
    ),
}


def configuration(routers):
    made = {"routers": {}, "middlewares": {}}
    for number, (rule, middlewares) in enumerate(routers):
        named = {f"m{number}-{index}": each for index, each in enumerate(middlewares)}
        made["middlewares"] |= named
        made["routers"][f"r{number}"] = {"rule": rule, "service": "web"}
        if named:
            made["routers"][f"r{number}"]["middlewares"] = ",".join(named)
    return made


def flat(value, name):
    if not isinstance(value, dict):
        return {name: value.replace("$", "$$")}
    return {label: text for key, each in value.items() for label, text in flat(each, f"{name}.{key}").items()}


def import_labels(lone, made):
    labels = flat(made, "traefik.http") | {"traefik.http.services.web.loadbalancer.server.port": PORT}
    service = {"image": "any:1", "labels": labels, "x-fairway": {"http": {"from_labels": True}}}
    app = parse(json.dumps({"name": APP, "services": {"web": service}}), "compose.yaml", Path("/"), {}).spec
    lone.apply(lone.desired_of(app))


@contextlib.contextmanager
def traefik(lone, made, folder):
    servers = [{"url": f"http://{lone.address('web')}:{PORT}"}]
    ready = {"ready": {"rule": "Host(`ready.test`)", "service": "web"}}
    http = made | {"routers": made["routers"] | ready, "services": {"web": {"loadbalancer": {"servers": servers}}}}
    (file := folder / "routes.yaml").write_text(json.dumps({"http": http}))
    options = [f"--entrypoints.web.address={PROXY}:{TRAEFIK_PORT}", f"--providers.file.filename={file}"]
    command = [program("traefik"), "--global.checknewversion=false", *options]
    with lone.inside(lambda: subprocess.Popen(command)) as process:
        try:
            waiting = ["--fail", "--retry-all-errors", "--retry", "15", "--retry-delay", "1"]
            lone.curl(*waiting, f"http://ready.test:{TRAEFIK_PORT}/")
            yield
        finally:
            process.kill()


def seen(lone, request, port):
    method, _, url = request.rpartition(" ")
    user, _, url = url.rpartition("@")
    sent = {"authorization": f"Basic {base64.b64encode(user.encode()).decode()}"} if user else {}
    reply = lone.get(url if url[0] == "/" else f"http://{url}", method or "GET", sent, over=lone.dial(PROXY, port))
    passed = (reply["path"], reply["headers"].get("x-mark")) if reply.status == 200 else None
    return reply.status, reply.headers["location"], reply.headers["x-mark"], passed


@pytest.mark.parametrize("case", CASES)
def test_labels_do_what_they_do_in_traefik(lone, tmp_path, case):
    routers, requests = CASES[case]
    import_labels(lone, made := configuration(routers))
    with traefik(lone, made, tmp_path):
        ours, theirs = ({each: seen(lone, each, port) for each in requests} for port in (80, TRAEFIK_PORT))
    assert ours == theirs
    assert {status for status, *_ in ours.values()} != {404}
