"""The leader checks an app with routes beside its loop."""

from __future__ import annotations

import json
from unittest.mock import Mock

import trio

from daemon.network.ingress import validation
from daemon.workloads.deploy import checks


def test_every_check_of_an_app_with_routes_runs_in_a_thread(make_cluster, monkeypatch):
    monkeypatch.setattr(validation, "first_problem", lambda *_: Mock(path=(), message="there is no Envoy"))
    cluster = make_cluster(hosts=1)
    cluster.load_image()
    web = {"image": "static-web:1", "x-fairway": {"http": {"port": 8000, "routes": ["a.test"]}}}
    with monkeypatch.context() as patch:
        patch.setattr(trio.to_thread, "run_sync", threads := Mock(wraps=trio.to_thread.run_sync))
        patch.setattr(checks, "spec_app", rules := Mock(wraps=checks.spec_app))
        assert "no Envoy" in cluster.deploy(json.dumps({"name": "shop", "services": {"web": web}}), ok=False).stderr
    assert sum(each.args[0] is checks.check_app for each in threads.call_args_list) == rules.check_app.call_count > 0
