"""Redirects and rewrites by regular expressions, in a real Envoy."""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.root
WWW, SITE = "http://www.site.test", "http://site.test"


def redirect(lone, pattern, replacement, url, method="GET", **keys):
    lone.serve({"hosts": ["site.test", "*.site.test"], "redirects": [{"pattern": pattern, "replacement": replacement}]})
    reply = lone.get(url, method, **keys)
    return reply.headers["location"] if reply.status == 302 else reply.status


@pytest.mark.parametrize(
    ("pattern", "replacement", "answers"),
    [
        (r"^http://www\.(.*)", "https://$1", {f"{WWW}/a%2Fb?c=%20&d": "https://site.test/a%2Fb?c=%20&d", "/a": 200}),
        (r"^http://(site.*)", "http://www.$1", {"/a": f"{WWW}/a"}),
        (r"^http://www.site.test(.*)", "https://b.test${1}", {f"{WWW}:81/": "https://b.test:81/"}),
        (r"^http://(\w+)\.site\.test/(.*)", "https://$1.b.test/$2", {f"{WWW}/x": "https://www.b.test/x"}),
        (r"^http://([^/]*)\.test/", "http://$1.example/", {"/x": "http://site.example/x"}),
        (r"^(https?)://[^/]+/(.*)", "$1://b.test:8443/$2", {"/x": "http://b.test:8443/x"}),
        (r"site\.test", "b.test", {"/x": "http://b.test/x"}),
        (r"^(https?://[^/]+/[a-z0-9_]+)$", "${1}/", {"/app": f"{SITE}/app/", "/app/": 200}),
        (
            r"http://(.*)/.well-known/(?:card|cal)dav",
            "https://${1}/dav",
            {"/.well-known/caldav": "https://site.test/dav"},
        ),
        (r"^(.*)/ui$", "$1/ui/", {"/ui": f"{SITE}/ui/"}),
        (r"/app$", "/app/", {"/app": f"{SITE}/app/", "/app/": 200}),
        (r"^/p\?id=(?P<id>\d+)$", "/posts/${id}#top", {"/p?id=7": "/posts/7#top", "/p?id=x": 200}),
        (r"^/en(/(.*))?$", "/$2", {"/en": "/", "/en/a/b": "/a/b"}),
        (r"^(.*)/$", "$1/", {"/a/": 200}),  # no loop
        (r"^/old/(.*)", "/new/$1", {f"/old/{'x' * 9000}": 414, f"/other?{'x' * 9000}": 200}),
    ],
)
def test_a_redirect_has_the_groups_of_its_pattern(lone, pattern, replacement, answers):
    assert {url: redirect(lone, pattern, replacement, url) for url in answers} == answers


@pytest.mark.parametrize(
    ("pattern", "replacement", "answers"),
    [
        (r"^/old(.*)", "https://b.test$1", {"/old/x": "https://b.test/x", "/old.c.test": 400, "/old@c.test": 400}),
        (r"^/old(.*)", "https://b.example$1", {"/old.test": 400, "/old:1@c.test": 400}),
        (r"^http://site.test/old", "https://b.test", {"/old.c.test": 400}),
        (r"^/go\?(.*)", "/$1", {"/go?/c.test": "/c.test", "/go?\\c.test": "/c.test"}),
        (r"^/go\?(.*)", "$1", {"/go?https://c.test": "/https://c.test"}),
        (
            r".*\?to=(.*)",
            "$1",
            {"/?to=/a": "/a", "/?to=//c.test": 400, "/?to=https:c.test": 400, "/?to=/\\c.test": 400},
        ),
        (r"^/u/(.*)", "https://$1.b.test/", {"/u/a": "https://a.b.test/", "/u/c.test/": 400, "/u/c.test?": 400}),
        (r"^.*/u/(.*)", "https://$1", {"/u/c.test": 400, "/u/ite.test": 400, "/u/site.test@c.test": 400}),
    ],
)
def test_a_request_cannot_choose_the_site_that_it_is_sent_to(lone, pattern, replacement, answers):
    assert {url: redirect(lone, pattern, replacement, url) for url in answers} == answers


def test_the_first_redirect_answers_after_the_address_list_and_before_the_password(lone):
    rules = [{"pattern": "^/a", "replacement": "/b", "permanent": True}, {"pattern": "^/[ac]", "replacement": "/d"}]
    lone.serve({"redirects": rules, "auth": {"basic": "u"}, "allow_from": "127.0.0.0/8"}, secrets={"u": "a:b"})
    replies = [lone.get(path, method) for path in ("/a", "/c", "/e") for method in ("GET", "POST")]
    assert [each.status for each in replies] == [301, 308, 302, 307, 401, 401]
    assert lone.get("/a", source="192.0.2.7").status == 403


@pytest.mark.parametrize(
    ("pattern", "replacement", "paths"),
    [
        (r"^/a/(\w+)/(.*)", "/$2/$1", {"/a/b/c%20d?e=/a/f/g": "/c%20d/b?e=/a/f/g", "/b?c": "/b?c"}),
        (r"^/app(.*)", "$1", {"/app": "/", "/app?a": "/?a", "/apple": "/le"}),
        (r"^/app", "", {"/app": "/", "/app/x": "/x"}),
        (r"^/p/([^/]*)/(.*)", "/p/${1}%2F${2}", {"/p/a/b": "/p/a%2Fb"}),
        (r"_", "-", {"/a_b_c?d_e": "/a-b-c?d_e"}),
        (
            r"^/t/(.*)",
            "/?a=1&b=$1",
            {"/t/2": "/?a=1&b=2", "/t/2?c=3": "/?a=1&b=2&c=3", "/t/2&a=0": "/?a=1&b=2%26a%3D0"},
        ),
        (r"^/v(\d)", "/api?v=$1", {"/v2/users": "/api/users?v=2"}),
        (r"^/img(.*)", "/public/$1", {"/imga..b": "/public/a..b", "/img../x": 400, "/img%2e.%2fx": 400}),
        (r"x$", "y", {f"/{'x' * 9000}": 414, f"/x?{'x' * 9000}": f"/y?{'x' * 9000}"}),
    ],
)
def test_a_rewrite_changes_the_path_and_keeps_the_query(lone, pattern, replacement, paths):
    lone.serve({"rewrite": {"pattern": pattern, "replacement": replacement}})
    replies = {path: lone.get(path, headers={"x-fairway-path": "/other"}) for path in paths}
    assert {path: each["path"] if each.status == 200 else each.status for path, each in replies.items()} == paths
    assert not any(b"x-fairway" in each.body for each in replies.values())


def test_a_rewritten_request_stays_on_its_route(lone):
    lone.serve({"path": "/a", "rewrite": {"pattern": "^/a", "replacement": "/b"}}, {"path": "/b", "respond": 410})
    assert lone.get("/a/x")["path"] == "/b/x"
