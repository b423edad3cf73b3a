"""The lone proxy serves what a host's proxy serves."""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.root


def test_routes_change_and_have_their_secrets(lone):
    lone.serve({"tls": "cluster"})
    assert lone.get("https://site.test/a", source="192.0.2.7")["headers"]["x-real-ip"] == "192.0.2.7"
    lone.serve({"auth": {"basic": "users"}}, secrets={"users": "anna:secret"})
    assert lone.get("/").status == 401
    assert '"path": "/"' in lone.curl("-u", "anna:secret", "http://site.test/")


def test_members_call_each_other(lone):
    lone.deploy({"web": {"mesh": True}, "api": {"port": 8000, "mesh": {"allow": ["web"]}}})
    assert "/site/web" in lone.get("/", over=lone.call("web", "api"))["headers"]["x-forwarded-client-cert"]
    assert lone.get("/", over=lone.call("api", "api")).status == 403
