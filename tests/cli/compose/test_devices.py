"""Devices in a Compose file: each form that Compose has for them, and x-fairway's."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from cli.compose import project
from cli.compose.problems import ComposeRefused
from proto.rules.device_rules import format_device_request
from tests.cli.compose.parsing import service

RESERVED = "deploy: {resources: {reservations: {devices: [%s]}}}"


def asked(lines: str) -> list[str]:
    return [format_device_request(each) for each in service(lines).resources.devices]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("gpus: all", ["all nvidia.com/gpu"]),
        ("gpus: 2", ["2 nvidia.com/gpu"]),
        ("gpus: [{driver: amd, count: 1}, {count: all}]", ["1 amd.com/gpu", "all nvidia.com/gpu"]),
        ("gpus: [{device_ids: ['0', GPU-1]}]", ["nvidia.com/gpu=0, nvidia.com/gpu=GPU-1"]),
        (RESERVED % "{driver: nvidia, count: 3, capabilities: [gpu]}", ["3 nvidia.com/gpu"]),
        (RESERVED % "{driver: nvidia, capabilities: [gpu], options: {}}", ["all nvidia.com/gpu"]),
        (RESERVED % "{driver: example.com/fpga, count: -1, capabilities: [fpga]}", ["all example.com/fpga"]),
        (RESERVED % "{driver: cdi, capabilities: [gpu], device_ids: [example.com/x=a]}", ["example.com/x=a"]),
        (RESERVED % "{driver: intel, capabilities: [gpu], device_ids: [card0]}", ["intel.com/gpu=card0"]),
        ("devices: [example.com/x=a, example.com/x=b, /dev/fuse]", ["example.com/x=a, example.com/x=b"]),
        ("x-fairway: {devices: [{kind: example.com/x}]}", ["1 example.com/x"]),
        ("x-fairway: {devices: [{kind: example.com/x, count: all}]}", ["all example.com/x"]),
        ("x-fairway: {devices: [{kind: example.com/x, names: [a, b]}]}", ["example.com/x=a, example.com/x=b"]),
        (
            "x-fairway: {devices: [{kind: example.com/x, count: 2, properties: {model: A 1, size: 40}}]}",
            ["2 example.com/x with model == A 1 and size == 40"],
        ),
        (
            "x-fairway: {devices: [{kind: example.com/x, properties: ['model!=A']}]}",
            ["1 example.com/x with model != A"],
        ),
    ],
)
def test_what_is_asked_for(lines: str, expected: list[str]) -> None:
    assert asked(lines) == expected


@pytest.mark.parametrize(
    ("lines", "words"),
    [
        ("gpus: some", "'some' is not a whole number"),
        ("gpus: 0", "must be at least 1"),
        (
            "gpus: [{driver: other}]",
            "has an unknown driver, 'other'; write nvidia, amd, intel, cdi, or a kind of CDI device suc",
        ),
        ("gpus: [{driver: cdi}]", "needs device_ids with the driver cdi"),
        ("gpus: [{driver: cdi, device_ids: ['0']}]", "'0' is not a device by CDI such as nvidia.com/gpu=0"),
        ("gpus: [{device_ids: ['a b']}]", "'a b' is not the name of a device"),
        ("gpus: [{memory: 5}]", "gpus[0].memory"),
        ("devices: ['x=y']", "'x=y' is neither a path below /dev nor a device by CDI such as nvidia.com/gpu=0"),
        ("x-fairway: {devices: [{count: 2}]}", "needs a kind, such as nvidia.com/gpu"),
        ("x-fairway: {devices: [{kind: gpu}]}", "'gpu' is not a kind of device"),
        ("x-fairway: {devices: [{kind: a.b/c, names: [x], count: 2}]}", "has no effect together with names"),
        (
            "x-fairway: {devices: [{kind: a.b/c, properties: [model]}]}",
            "'model' is not a condition; write it like \"model == A100\"",
        ),
        ("{gpus: 40, x-fairway: {devices: [{kind: a.b/c, count: 30}]}}", "more than 64 devices"),
    ],
)
def test_what_makes_no_sense_is_refused_by_name(lines: str, words: str) -> None:
    with pytest.raises(ComposeRefused) as refused:
        if lines.startswith("{"):
            text = json.dumps(
                {
                    "services": {
                        "web": {"image": "a", "gpus": 40, "x-fairway": {"devices": [{"kind": "a.b/c", "count": 30}]}}
                    }
                }
            )
            project.parse(text, "f", Path("/nowhere"), {})
        service(lines)
    assert words in str(refused.value)


def test_files_add_devices_and_the_same_one_is_not_asked_for_twice(tmp_path: Path) -> None:
    first, second = tmp_path / "a.yaml", tmp_path / "b.yaml"
    first.write_text("services: {web: {image: a, devices: ['a.b/c=0:1', 'a.b/c=0:2']}}")
    second.write_text("services: {web: {devices: ['a.b/c=0:2', 'a.b/c=1']}}")
    read = project.load([first, second], {}, project.Choices("app"))
    (request,) = read.spec.services["web"].resources.devices
    assert list(request.names) == ["0:1", "0:2", "1"]
