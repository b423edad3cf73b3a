"""A path is passed on as it was sent, unless a server could read it as that of another route."""

from __future__ import annotations

import itertools
import json
import posixpath
import random
import re
from urllib.parse import unquote

import pytest

from spec.http.paths import routed_path
from tests.proxy.wire import exchange, over_http2, request
from tests.tiers import scaled

pytestmark = pytest.mark.root

UNUSUAL = [
    *("/bucket/a//b", "/resize/https://example.com/a.png", "/p/a%2Fb", "/p/a%5cb", "/p;jsessionid=1", "/p/a/../b"),
    *("/p/%7Ea%41", "//p", "/p/./a", "/p/a\\b", "/p/admin%2Fx", "/administrator//a", "/p?to=/../admin", "/p/{a}|^"),
]
CLOSED = {"respond": 403}
PIECES = [
    *("/", "/", "/", "//", "admin", "admin", "%61dmin", "a", "a", "@b", "%40b", "open", "..", ".", "%2e", "%2E%2e"),
    *("%2f", "%5C", "\\", ";", ";x", "%3b", "%252f", "/..", "/../", "/admin", "/a/@b", "/open", "?"),
]


def passed(lone, path):
    answer = exchange(lone.connect(), request(f"GET {path}"))
    return answer["path"] if answer.status == 200 else answer.status


@pytest.mark.parametrize(
    "others",
    [[], [{"path": "/api"}], [{"path": "/admin", **CLOSED}], [{"path_pattern": "/admin(/.*|x)?", **CLOSED}]],
)
def test_the_rest_of_a_site_gets_its_paths_as_sent(lone, others):
    lone.serve({}, *others)
    paths = [each for each in UNUSUAL if "administrator" not in each or "path_pattern" not in str(others)]
    assert [passed(lone, each) for each in paths] == paths


def test_so_does_a_route_below_its_own_path(lone):
    lone.serve(CLOSED, {"path": "/api", "allow_from": "127.0.0.1"})
    paths = ["/api/projects/a%2Fb", "/api//a", "/api/a;b"]
    assert [passed(lone, each) for each in paths] == paths
    lone.serve({}, {"path_pattern": "/resize/.+"})
    assert passed(lone, UNUSUAL[1]) == UNUSUAL[1]


def test_the_examples_of_the_manual(lone):
    lone.serve({}, {"path": "/admin", "allow_from": "127.0.0.1"})
    wanted = {each: each for each in ("/files/a//b", "/files/a%2Fb", "/admin/a%2Fb")}
    wanted |= dict.fromkeys(("//admin", "/%61dmin", "/files/../admin"), "/admin")
    wanted |= dict.fromkeys(("/admin%2Fa", "/admin;a", "/files/..%2Fadmin"), 400)
    assert {each: passed(lone, each) for each in wanted} == wanted


def readings(path):
    """What servers make of it: any of these steps, in any order."""
    steps = [
        unquote,
        lambda each: each.replace("\\", "/"),
        lambda each: re.sub(";[^/]*", "", each),
        lambda each: re.sub("/+", "/", each),
        lambda each: posixpath.normpath(f"/{each.lstrip('/')}"),
    ]
    found = {path.partition("?")[0]}
    for _ in steps:
        found |= {step(each) for each, step in itertools.product(found, steps)}
    return found


@pytest.mark.parametrize(
    ("routes", "closed"),
    [
        ([{}, {"path": "/admin", **CLOSED}, {"path": "/a/@b", **CLOSED}], "/(admin|a/@b)(/.*)?"),
        ([{}, {"path_pattern": "/(admin|a/@b)(/.*)?", **CLOSED}], "/(admin|a/@b)(/.*)?"),
        ([{}, {"path_pattern": "/a/@b/.*", **CLOSED}, {"exact_path": "/admin", **CLOSED}], "/a/@b/.+"),
        ([CLOSED, {"path": "/open"}], "(?!/open(/|$)).*"),
        ([{"path": "/open"}], "/admin.*"),
    ],
)
def test_no_spelling_gets_round_a_guard(lone, routes, closed):
    lone.serve(*routes)
    stored = list(lone.desired({"web": {"port": 8000, "routes": routes}}).services[0].http.routes)
    chance, served = random.Random(1), 0
    for _ in range(scaled(100, 5000)):
        path = chance.choice(["/", "/open/", "/a/"]) + "".join(chance.choices(PIECES, k=chance.randint(1, 5)))
        if isinstance(got := passed(lone, path), str):
            served += 1
            assert not [each for each in readings(got) if re.fullmatch(closed, each)], (path, got)
            told = routed_path(stored, path.partition("?")[0])  # by `route test`
            assert re.sub("^//$", "/", told) == re.sub(r"\?.*|(?<=^/)/(\?.*)?$", "", got), path
    assert served > 20


def test_route_test_reads_dots_with_parameters_as_the_proxy_does(lone):
    routes = [{"pass_path": "normalized"}]
    lone.serve(*routes)
    stored = list(lone.desired({"web": {"port": 8000, "routes": routes}}).services[0].http.routes)
    wanted = {"/a/b/..;x/c": "/a/c", "/a/.;x/../c": "/c", "/a/%2e;x/../c": "/a/c", "/a/%2E%2e;x": "/a/..;x"}
    wanted |= {"/a/b\\..;x/c": "/a/b/..;x/c", "/a/b/..;x\\c/d": "/a/d"}
    assert {each: passed(lone, each) for each in wanted} == wanted
    assert {each: routed_path(stored, each) for each in wanted} == wanted


def test_bytes_that_only_http2_carries_get_round_no_guard(lone):
    lone.serve({}, {"path": "/admin", **CLOSED}, {"path": "/caf%C3%A9", **CLOSED})
    for path in (b"/%61dmin?\xff", b"/\xff/../admin", b"/caf\xc3\xa9", b"/caf%c3%a9", b"//admin/\xff"):
        assert over_http2(lone.connect(), path)[0] in (400, 403), path
    assert json.loads(over_http2(lone.connect(), b"/a?\xc3\xa4")[1])["path"] == "/a?\xc3\xa4"


def test_a_normalized_request_is_otherwise_the_same(lone):
    limit = {"requests": 2, "per": "1h"}
    lone.serve({"path": "/in", "tls": "cluster", "allow_from": "192.0.2.7", "rate_limit": limit})
    url, forged = "https://site.test/a/..//%69n?b=//", {"X-Fairway-Source": "192.0.2.7", "a_b": "1", "SOAPAction": "a"}
    assert lone.get(url, headers=forged).status == 403
    plain, odd = (lone.get(each, "POST", forged, b"abc", "192.0.2.7") for each in ("https://site.test/in?b=//", url))
    assert (odd["path"], odd["body_bytes"], sorted(odd["fields"])) == ("/in?b=//", 3, sorted(plain["fields"]))
    assert lone.get(url, source="192.0.2.7").status == 429
    assert lone.get("http://site.test//in").headers["location"] == "https://site.test/in"


def test_a_rewrite_cannot_be_left(lone):
    lone.serve({"rewrite": {"prefix": "/inner"}})
    assert [passed(lone, each) for each in ("/../secret", "/a//b")] == ["/inner/secret", "/inner/a//b"]


def test_a_route_can_ask_for_normalized_paths(lone):
    lone.serve({}, {"path": "/old", "pass_path": "normalized"})
    assert [passed(lone, each) for each in ("/old//a/./%41", "/new//a")] == ["/old/a/A", "/new//a"]
    for keys, wanted in [({}, "/b"), ({"pass_path": "as-sent"}, "/a/../b")]:
        lone.serve({"auth": {"external": "web"}, **keys})
        assert passed(lone, "/a/../b") == wanted


def test_paths_that_the_mesh_allows(lone):
    lone.deploy({"web": {"mesh": True}, "api": {"port": 8000, "mesh": {"allow": [{"from": "web", "paths": "/open"}]}}})
    for path in ("/open/a%2Fb", "/open//a;b", "/open?a=/../"):
        assert lone.get(path, over=lone.call("web", "api"))["path"] == path
    for path in (
        "/open/../a",
        "/open/..%2Fa",
        "/open/%2e%2E/a",
        "/open/..;/a",
        "/open\\..\\a",
        "/open;/a",
        "/a/../open",
    ):
        assert lone.get(path, over=lone.call("web", "api")).status == 403, path
