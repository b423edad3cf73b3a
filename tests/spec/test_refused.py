"""What is refused of an app, where and in which words: refused.yaml."""

from __future__ import annotations

from typing import Any

import pytest
from ruamel.yaml import YAML

from spec.app import read_app
from spec.problems import Diagnostics
from tests.spec.reading import cases, read


@pytest.mark.parametrize("case", cases("refused.yaml"), ids=lambda case: case["says"][0].partition(": ")[0])
def test_refused(case: dict[str, Any]) -> None:
    usual = {"image": "shop", "networks": {"default": None}}
    services = {name: {**usual, **case[key]} for name, key in (("web", "web"), ("db", "beside")) if key in case}
    _, problems = read({"services": services, **case.get("file", {})})
    assert len(set(problems)) == len(problems)
    unexpected = [problem for problem in problems if not problem.startswith(tuple(case["says"]))]
    missing = [said for said in case["says"] if not any(problem.startswith(said) for problem in problems)]
    assert (unexpected, missing, len(problems)) == ([], [], len(case["says"]))


WARNED = {
    "network_mode: host, ports: [{target: 80, published: 80}]": "ports: has no effect with network_mode: host",
    "oom_score_adj: -500": "oom_score_adj: has no effect below 0",
    "mem_swappiness: 10": "mem_swappiness: has no effect: not available with cgroup v2",
    "logging: {options: {tag: x}}": "logging.options.tag: has no effect with the driver json-file",
    "ports: [{target: 80, published: 80, host_ip: '::1'}]": "ports[0]: ::1 stands for 127.0.0.1",
    "networks: {default: {mac_address: '02:42:ac:11:00:02'}}": "networks.default.mac_address: has no effect",
}


@pytest.mark.parametrize("keys", WARNED)
def test_what_has_no_effect_is_said(keys: str) -> None:
    findings = Diagnostics()
    service = {"image": "shop", **YAML(typ="safe", pure=True).load(f"{{{keys}}}")}
    read_app({"name": "shop", "services": {"web": service}}, findings, {})
    assert not findings.problems
    (warning,) = map(str, findings.warnings)
    assert warning.startswith(f"services.web.{WARNED[keys]}")
