"""What a deploy says to the regular expressions of routes."""

from __future__ import annotations

import pytest

from proto.http_pb2 import Route
from spec.http.matching import Request, mismatch
from spec.http.patterns import redirect_of
from spec.http.routes import ROUTE
from spec.problems import Diagnostics, KeyPath


def read(**keys):
    route, findings = Route(), Diagnostics()
    ROUTE.read(keys, route, KeyPath(findings))
    ROUTE.check(route, KeyPath(findings))
    return route, [str(each) for each in findings.problems]


@pytest.mark.parametrize(
    ("pattern", "replacement", "words"),
    [
        ("(", "/", "pattern: is not a regular expression: missing )"),
        ("a++", "/", "pattern: is not a regular expression"),
        ("^/(?!a)", "/", "pattern: uses lookaround"),
        ("[a-z]{900}x{900}", "/", "the limit is 1000"),
        ("(a)", "/$2", "replacement: names the group 2"),
        ("(a)", "/$1x", "write ${1}x"),
        ("(a)" * 10, "/$10", "the limit is 9"),
        ("(a)", r"/\1", "write a group as $1"),
        ("a", "/a b", "percent-encode"),
        ("a", "/\r\nx", "percent-encode"),
        ("^/go/(.*)", "https://$1", "could lead anywhere"),
        (r"^https://[^/]+/go\?to=(.*)", "//www.$1/", "could lead anywhere"),
        ("^/(.*)", "https://$1.com/", "could lead anywhere"),
    ],
)
def test_a_redirect_is_refused(pattern, replacement, words):
    (problem,) = read(redirects=[{"pattern": pattern, "replacement": replacement}])[1]
    assert words in problem


@pytest.mark.parametrize(
    ("rewrite", "words"),
    [
        ({"replacement": "/"}, "needs pattern"),
        ({"pattern": "a", "path": "/"}, "cannot be combined"),
        ({"pattern": "a", "replacement": "#"}, "contains #"),
    ],
)
def test_a_rewrite_is_refused(rewrite, words):
    (problem,) = read(rewrite=rewrite)[1]
    assert words in problem


def test_route_test_reads_patterns_as_the_proxy_does():
    rules = [{"pattern": "^/(a)(b)?$", "replacement": "/$2"}, {"pattern": "(x)", "replacement": "$1"}]
    route, problems = read(path_pattern=r"/[[:alpha:]]\pL*", redirects=rules)
    assert not problems and not mismatch(route, Request("GET", "/ab", {}, {}))
    assert [redirect_of(route, f"http://a.test/{each}") for each in "ax"] == [route.redirects[0], None]
