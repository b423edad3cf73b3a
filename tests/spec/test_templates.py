"""Swarm's templates: what they stand for, and which texts are left alone."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proto import control_pb2 as control
from spec.app import check_app, read_app
from spec.problems import Diagnostics
from spec.templates import Subject, TemplateError, fill, placeholders_in

TASK = Subject("shop", "db", {"tier": "back"}, "db:1", "sid", "tid", "2", "nid", "host-3", "aarch64")
FILLED = {
    "{{.Service.ID}} {{.Service.Name}}": "sid shop_db",
    "{{ .Node.ID }}/{{.Node.Hostname}}": "nid/host-3",
    "{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}": "linux/aarch64",
    "{{.Node.Platform}}": "{aarch64 linux}",
    "{{.Task.ID}} {{.Task.Name}} {{.Task.Slot}}": "tid shop_db.2.tid 2",
    "{{.Service.Labels}}": "map[com.docker.stack.image:db:1 com.docker.stack.namespace:shop tier:back]",
    '{{.Service.Labels.tier}} {{index .Service.Labels "com.docker.stack.namespace"}}': "back shop",
    '{{or (index .Service.Labels "none") "default"}}': "default",
    '{{join "-" .Service.Name .Task.Slot}}': "shop_db-2",
    '{{if eq .Task.Slot "1"}}a{{else if ne .Task.Slot "2"}}b{{else}}c{{end}}': "c",
    '{{if and .Task.Slot (not false)}}yes{{end}}{{if eq .Task.Slot "7"}}no{{end}}': "yes",
    '{{.Task.Slot | printf "%s-%03s%%" (slice .Node.Hostname 0 4)}}': "host-002%",
    "a  {{- .Task.Slot -}}  b{{/* }} */}}": "a2b",
    '{{"{{"}}.Task.Slot}}': "{{.Task.Slot}}",
    "{{`{{.Node.ID}}`}}": "{{.Node.ID}}",
    '{"node":{"id":"{{.Node.ID}}"}}': '{"node":{"id":"nid"}}',
}
OF_OTHERS = [
    "Host(`{{ normalize .Name }}.example.org`)",
    '{{ index .Labels "com.docker.compose.service" }}',
    "{{ user.name | upper }} {% if a %}",
    "{{ $labels.Service.Name }} {{ .Values.Task.ID }}",
    '{{ range service "db" }}{{ .Address }}{{ end }}',
    "select '{{index .env 0}}'",
    "{{",
    "}} .Task.Slot",
]
NOT_UNDERSTOOD = {
    "{{.Node.Hostnme}}": ".Node.Hostnme is not a placeholder",
    "{{.node.id}}{{.Task.Slot}}": ".node.id is not a placeholder",
    "{{range .Items}}{{.Service.Name}}{{end}}": "range is not a function",
    '{{"{{"}}.Name}}': "need no escaping",
    "{{.Task.Slot": "not closed",
    "{{if .Task.Slot}}": "if has no end",
    "{{.Task.Slot}}{{end}}": "end has no if",
    "{{.Service.Labels.none}}": "no label none",
    "{{index .Task.Slot}}": "wrong number or kind",
    "{{" + "(" * 5000 + ".Task.ID" + ")" * 5000 + "}}": "nested",
    "{{if .Task.ID}}" * 5000: "nested",
    '{{printf "%999s" .Task.ID}}' * 200: "longer than 128 KiB",
}


@pytest.mark.parametrize(("text", "expected"), FILLED.items())
def test_a_template_is_filled_in(text: str, expected: str) -> None:
    assert fill(text, TASK) == expected


@pytest.mark.parametrize("text", OF_OTHERS)
def test_templates_of_other_programs_are_left_alone(text: str) -> None:
    assert (fill(text, TASK), placeholders_in(text)) == (text, frozenset())
    assert read({"environment": {"A": text}})[1] == []


@pytest.mark.parametrize(("text", "words"), NOT_UNDERSTOOD.items(), ids=NOT_UNDERSTOOD.values())
def test_a_variable_that_cannot_be_filled_in_gets_a_warning(text: str, words: str) -> None:
    app, (said,) = read({"environment": {"A": text}})
    assert "is passed as written" in said and words in said
    assert app.services["db"].container.environment["A"] == text


WORDS = '{{ }} {{ }} ( ) | if else end .Task.Slot .Service.Labels index slice len join printf eq "%s" 1 - ` x'


@given(st.lists(st.sampled_from(WORDS.split())))
def test_any_text_is_filled_in_or_refused(words: list[str]) -> None:
    try:
        fill("{{.Task.ID}}{{" + " ".join(words) + "}}", TASK)
    except TemplateError as error:
        assert str(error)


def read(service: dict[str, Any], volumes: Any = None, **others: Any) -> tuple[control.AppSpec, list[str]]:
    """An app, and its problems and warnings."""
    services = {name: {"image": "db:1", **each} for name, each in {"db": service, **others}.items()}
    findings = Diagnostics()
    app = read_app({"name": "shop", "services": services, "volumes": volumes or {}}, findings, {})
    return app, [str(each) for each in (*(findings.problems or check_app(app)), *findings.warnings)]


def mounting(*volumes: str, **more: Any) -> dict[str, Any]:
    return {"volumes": [{"type": "volume", "source": each, "target": f"/{each}"} for each in volumes], **more}


@pytest.mark.parametrize(
    ("hostname", "words"),
    [
        ("{{.Node.Hostname}}", ""),
        ("{{.Task.Name}}", ""),
        ("{{.Name}}", "gives no host name"),
        ("{{.Task.Slot}} x", "'1 x' is not a host name"),
        ("{{.Task.ID}}{{.Node.ID}}{{.Service.ID}}", "at most 63 characters"),
    ],
)
def test_a_template_must_give_a_host_name(hostname: str, words: str) -> None:
    said = read({"hostname": hostname})[1]
    assert words in said[0] if words else said == []


def test_a_volume_named_after_the_slot_is_one_for_each_task() -> None:
    app, said = read(mounting("data"), {"data": {"name": "data-{{.Task.Slot}}"}})
    assert (said, app.services["db"].stateful.unordered, list(app.volumes)) == ([], True, ["data"])


def test_a_volume_named_after_the_service_is_one_for_each_service() -> None:
    app, said = read(mounting("data"), {"data": {"name": "{{.Service.Name}}-data"}}, cache=mounting("data"))
    assert said == [] and not app.services["db"].HasField("stateful")
    assert {key: each.shared_name for key, each in app.volumes.items()} == {
        "data-db": "shop_db-data",
        "data-cache": "shop_cache-data",
    }
    assert app.services["cache"].container.mounts[0].source == "data-cache"


def test_a_volume_named_after_the_stack_stays_one() -> None:
    name = '{{index .Service.Labels "com.docker.stack.namespace"}}-files'
    app, said = read(mounting("data"), {"data": {"name": name}}, cache=mounting("data"))
    assert (said, {key: each.shared_name for key, each in app.volumes.items()}) == ([], {"data": "shop-files"})


def test_a_global_service_has_a_volume_on_each_host_anyway() -> None:
    app, said = read(mounting("data", deploy={"mode": "global"}), {"data": {"name": "{{.Node.Hostname}}"}})
    assert said == [] and not app.services["db"].HasField("stateful")


@pytest.mark.parametrize(
    ("service", "volume", "words"),
    [
        (mounting("data", "plain"), {"name": "{{.Task.Slot}}"}, "cannot share plain"),
        (mounting("data"), {"name": "{{.Task.Slot}}", "external": True}, "same for all tasks"),
        (mounting("data", deploy={"mode": "replicated-job"}), {"name": "{{.Task.Slot}}"}, "tasks of a job"),
        (mounting("data"), {"name": "{{.Task.Slt}}"}, "not a placeholder"),
        (mounting("data"), {"name": "{{.Name}}"}, "is not a name"),
        (mounting("data"), {"name": "{{.Task.ID}}"}, "Swarm starts with a new one"),
        (mounting("data"), {"name": "{{.Node.ID}}"}, "stays on its host"),
        (
            mounting("data"),
            {"driver_opts": {"type": "nfs", "o": "addr=nas", "device": ":/{{.Task.Slot}}"}},
            "mount the path as written",
        ),
        ({"volumes": [{"type": "bind", "source": "/srv/{{.Task.Slot}}", "target": "/a"}]}, {}, "not filled in"),
    ],
)
def test_where_volumes_differ_from_swarm_it_is_said(service: Any, volume: Any, words: str) -> None:
    (said,) = read(service, {"data": volume, "plain": {}})[1]
    assert words in said
