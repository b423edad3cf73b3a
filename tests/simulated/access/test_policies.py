"""Policies of two tenants with the same names, through the command line."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from proto import objects_pb2 as objects
from tests.simulated.access.accounts import Holder, add_account, add_tenant, grant
from tests.simulated.world.cluster import Cluster


def apply(who: Holder, *policies: dict[str, Any]) -> Any:
    path = who.cluster.folder / "policies.json"
    path.write_text(json.dumps({"policies": [{"name": "closed", "selects": {}, "ingress": [], **p} for p in policies]}))
    return who.fairway("net", "policy", "apply", str(path), ok=False)


def test_a_policy_file_cannot_choose_another_tenant(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1)
    for name in ("red", "blue"):
        add_tenant(cluster, name)
    red, blue = (add_account(cluster, name, grant("developer", name)) for name in ("red", "blue"))
    assert apply(blue, {}).returncode == 0
    for tenant in ("blue", "default", "new"):
        assert apply(red, {"tenant": tenant}).returncode
        assert apply(red, {"name": "own"}, {"tenant": tenant, "dry_run": True}).returncode
    assert "needs a matching rule" in apply(red, {"ingress": [{"from": [{"tenant": "blue"}]}]}).stderr
    assert [each["policy"]["meta"]["tenant"] for each in red.json("net", "policy", "ls")] == ["red"]
    assert red.fairway("net", "policy", "rm", "blue/closed", ok=False).returncode
    red.fairway("net", "policy", "rm", "closed")
    assert [(each.meta.tenant, each.dry_run) for each in cluster.store.table(objects.Policy)] == [("blue", False)]
