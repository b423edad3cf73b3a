"""Each everyday key of a route has its effect in a real Envoy."""

from __future__ import annotations

import gzip

import pytest

pytestmark = pytest.mark.root


@pytest.mark.parametrize(
    ("keys", "matching", "other"),
    [
        ({"path": "/api"}, {"url": "/api/a"}, {"url": "/apis"}),
        ({"exact_path": "/api"}, {"url": "/api?q"}, {"url": "/api/a"}),
        ({"path_pattern": "/[0-9]+"}, {"url": "/12"}, {"url": "/12a"}),
        ({"methods": "post"}, {"url": "/", "method": "POST"}, {"url": "/"}),
        ({"headers": {"V": "2"}}, {"url": "/", "headers": {"V": "2"}}, {"url": "/", "headers": {"V": "1"}}),
        ({"query": {"v": "2"}}, {"url": "/?v=2"}, {"url": "/?v=1"}),
        ({"hosts": "*.site.test"}, {"url": "http://a.site.test/"}, {"url": "/"}),
    ],
)
def test_a_route_takes_only_the_requests_that_match(lone, keys, matching, other):
    lone.serve({}, {**keys, "respond": 418})
    assert [lone.get(**matching).status, lone.get(**other).status] == [418, 200]


@pytest.mark.parametrize(
    ("redirect", "status", "location"),
    [
        ({"path": "/new"}, 302, "http://site.test/new?q"),
        ({"prefix": "/new", "status": 308}, 308, "http://site.test/new/a?q"),
        ({"scheme": "https", "host": "new.test", "port": 8443}, 302, "https://new.test:8443/old/a?q"),
    ],
)
def test_a_redirect_changes_the_parts_that_it_names(lone, redirect, status, location):
    lone.serve({"path": "/old", "redirect": redirect})
    reply = lone.get("/old/a?q")
    assert (reply.status, reply.headers["location"]) == (status, location)


@pytest.mark.parametrize(
    ("rewrite", "url"),
    [
        ({"path": "/new"}, "site.test/new?q"),
        ({"prefix": "/"}, "site.test/a?q"),
        ({"prefix": "/new", "host": "inner.test"}, "inner.test/new/a?q"),
    ],
)
def test_a_rewrite_changes_what_the_task_gets(lone, rewrite, url):
    lone.serve({"path": "/old", "rewrite": rewrite})
    reply = lone.get("/old/a?q")
    assert reply["headers"]["host"] + reply["path"] == url


def test_headers_are_set_and_removed(lone):
    lone.serve({"request_headers": {"set": {"A": "2"}, "remove": ["B"]}, "response_headers": {"set": {"C": "3"}}})
    reply = lone.get("/", headers={"A": "1", "B": "1"})
    assert (reply["headers"]["a"], reply["headers"].get("b"), reply.headers["c"]) == ("2", None, "3")


def test_only_the_allowed_addresses_get_in(lone):
    lone.serve({"allow_from": "192.0.2.0/24"})
    assert [lone.get("/", source=source).status for source in ("192.0.2.7", "198.51.100.7")] == [200, 403]


def test_answers_are_compressed(lone):
    lone.serve({"compress": True})
    reply = lone.get("/", headers={"Accept-Encoding": "gzip", "X-Size": "5000"})
    assert b"x" * 5000 in gzip.decompress(reply.body)
