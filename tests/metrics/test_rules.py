"""The shipped rules and the dashboard's queries, judged by promtool."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from ruamel.yaml import YAML

from cli import prometheus
from tests.metrics.programs import promtool

pytestmark = pytest.mark.root

RULES = Path(prometheus.__file__).with_name("rules.yaml")
DAY = 86400
# Series with their values, one a minute, by the alert that they raise after 35 minutes. A | separates the values
# that raise it from those that do not.
CASES = {
    "HostDown": ['up{instance="a"} 0 | 1', 'up{instance="b"} 0', 'cluster_host_active{host="b"} 0', 'up{task="t"} 0'],
    "NoLeader": ['raft_role{role="leader",instance="a"} 0 | 1', 'raft_role{role="leader",instance="b"} 0'],
    "MajorityAtRisk": ["cluster_voters{} 5", "cluster_voters_up{} 3 | 4"],
    "ContainerdDown": ["containerd_up{} 0 | 1"],
    "HostMemoryLow": ["memory_bytes{} 100", "memory_available_bytes{} 4 | 6"],
    "DiskFilling": ["disk_size_bytes{} 100", "disk_free_bytes{} 50", "disk_inodes{} 100", "disk_free_inodes{} 9 | 11"],
    "HostCertificateExpiring": [f"certificate_left_seconds{{}} {6 * DAY} | {8 * DAY}"],
    "ServiceBelowReplicas": ["service_tasks_wanted{} 3", "service_tasks_ready{} 2x31 stale 2x9 | 3"],
    "RestartLoop": [f'service_restarts_total{{instance="{host}"}} 0x29 1x9 | 1' for host in "abc"],
    "OutOfMemory": ["service_oom_kills_total{} 0x29 1x9 | 0x9 1x29"],
    "RolloutStuck": [
        'cluster_rollout_state{state="going"} 1x9 stale',
        'cluster_rollout_state{state="failed"} _x10 1x30 | _',
    ],
    "JobFailed": ["cluster_job_last_run_failed{} 1 | 0"],
    "RouteFailing": ['http_requests_total{status="2xx"} 0+80x40', 'http_requests_total{status="5xx"} 0+20x40 | 0+5x40'],
    "RouteCertificateExpiring": [
        f"cluster_certificate_expiry_timestamp_seconds{{}} {5 * DAY}",
        "cluster_certificate_failures{} 2 | 0",
    ],
    "VolumeFilling": ["volume_used_bytes{} 95", "volume_free_bytes{} 5 | 20"],
    "CopyLagging": ["volume_copy_lag_seconds{} 0+60x40 | 60"],
    "BackupOverdue": ["backup_interval_seconds{} 600", "backup_last_success_timestamp_seconds{} 0 | 0+60x40"],
}


def case(alert: str, lines: list[str], raised: bool) -> dict[str, object]:
    series = []
    for line in lines:
        name, _, values = line.partition(" ")
        values = values.split(" | ")[0 if raised else -1]
        name = name.replace("{", '{fairway_cluster="c",')
        series.append({"series": name if name.startswith("up") else f"fairway_{name}", "values": values})
        series[-1]["values"] += "x40" if values.isdigit() else ""
    firing = f'count(ALERTS{{alertname="Fairway{alert}",alertstate="firing"}}) or vector(0)'
    expected = {"expr": firing, "eval_time": "35m", "exp_samples": [{"labels": "{}", "value": int(raised)}]}
    return {"name": f"{alert}, raised: {raised}", "input_series": series, "promql_expr_test": [expected]}


def test_each_rule_fires_only_when_it_should(tmp_path: Path) -> None:
    assert f"SUCCESS: {len(CASES)} rules found" in promtool("check", "rules", RULES)
    tests = [{"interval": "1m", **case(*each, raised)} for each in CASES.items() for raised in (True, False)]
    YAML(typ="safe").dump({"rule_files": [str(RULES)], "tests": tests}, tmp_path / "tests.yaml")
    promtool("test", "rules", tmp_path / "tests.yaml")


def test_the_queries_of_the_dashboard_are_valid(tmp_path: Path) -> None:
    panels = json.loads(RULES.with_name("dashboard.json").read_text())["panels"]
    queries = [
        target["expr"].replace("$__rate_interval", "1m") for each in panels for target in each.get("targets", ())
    ]
    assert set(re.findall(r"\$(\w+)", "".join(queries))) == {"cluster", "tenant", "app", "host"}
    rules = [{"record": f"query:number{number}", "expr": query} for number, query in enumerate(queries)]
    (tmp_path / "queries.yaml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", tmp_path / "queries.yaml")
