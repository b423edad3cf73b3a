"""The lone proxy serves what a host's proxy serves."""

from __future__ import annotations

import pytest

from tests.proxy.echo import Echo
from tests.proxy.wire import Answer, request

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


def test_the_proxy_keeps_no_connection_to_a_backend_that_has_ended(lone):
    class Other(Echo):
        def answer(self, method, _path, version):
            return super().answer(method, "/other", version)

    lone.serve({}, port=8001)
    with lone.connect() as connection, connection.makefile("rb") as stream:  # one worker of Envoy, and so one pool
        for handler, path in ((Other, "/other"), (Echo, "/")):
            with lone.backend(handler, 8001):
                connection.sendall(request("GET /"))
                assert Answer(stream)["path"] == path
