"""Receivers of logs can tell apart the apps of two tenants."""

from __future__ import annotations

from proto.host_pb2 import LogLine
from proto.objects_pb2 import ContainerSpec, Resources
from runtime.logs import encoders, receivers
from runtime.model import ContainerRequest


def test_the_tenant_is_sent_beside_the_app() -> None:
    spec = ContainerSpec(logging={"driver": "DRIVER_JOURNALD", "options": {"tag": "{{.Tenant}}.{{.Name}}"}})
    labels = {"fairway.tenant": "red", "fairway.app": "shop", "fairway.task": "web.1"}
    request = ContainerRequest("id", "sha256:0", spec, Resources(), labels)
    receiver, line = receivers.from_request(request, "id", "host-1"), LogLine(text=b"up")
    assert receiver is not None and receiver.tag == "red.shop.web.1"
    assert b"\nFAIRWAY_TENANT=red\n" in encoders.journald(line, receiver.tag, receiver.words)
    stored_earlier = {name: word for name, word in receiver.words.items() if name != "Tenant"}
    assert b"\nFAIRWAY_TENANT=\n" in encoders.journald(line, receiver.tag, stored_earlier)


def test_the_default_syslog_tag_names_an_isolated_tenant() -> None:
    labels = {"fairway.tenant": "red", "fairway.app": "shop", "fairway.task": "web.1"}
    for isolated, options, tag in ((True, {}, "red.shop.web.1"), (False, {}, "shop.web.1"), (True, {"tag": "a"}, "a")):
        spec = ContainerSpec(logging={"driver": "DRIVER_SYSLOG", "options": options})
        request = ContainerRequest("id", "sha256:0", spec, Resources(), labels, isolated=isolated)
        assert receivers.from_request(request, "id", "host-1").tag == tag
