"""No rollback brings back a secret that its author may not have, or one that was rotated."""

from __future__ import annotations

from copy import deepcopy

import pytest

from proto.accounts_pb2 import Account
from proto.objects_pb2 import Task
from tests.simulated.access.accounts import add_account, grant, put
from tests.simulated.releases.apps import compose, running, service, variables

EXTERNAL = {"key": {"external": True}}
USES_KEY = {"secret_environment": {"KEY": "key"}}


def set_key(cluster, command, value):
    (file := cluster.folder / "key").write_text(value)
    cluster.fairway("secret", command, "key", str(file))


def keys(cluster):
    return [each["KEY"] for each in variables(cluster, "shop/web")]


@pytest.mark.parametrize("is_granted", [True, False])
def test_an_automatic_rollback_has_the_present_rights_of_its_author(cluster, is_granted):
    set_key(cluster, "create", "old")
    anna = add_account(cluster, "anna", grant("deployer", "default", "shop", ("secret/key",)))
    anna.deploy(compose({"web": service(1), "pay": service(1, **{"x-fairway": USES_KEY})}, secrets=EXTERNAL))
    if not is_granted:
        account = deepcopy(cluster.store.get(Account, anna.account_id))
        account.grants[0].ClearField("uses")
        put(cluster, account)
    cluster.fairway("service", "rm", "shop/pay")
    set_key(cluster, "rotate", "new")
    anna.deploy(compose({"web": service(2, "exit 1")}, rolls_back=True), "--detach")
    cluster.sleep(60)
    assert any(task.service == "pay" for task in cluster.store.table(Task)) is is_granted
    assert ("roll-back-app" in cluster.fairway("audit").stdout) is is_granted
    assert is_granted or "not granted to user/anna" in cluster.json("history", "shop")["releases"][0]["message"]


def test_the_rollback_of_a_service_keeps_a_rotated_secret(cluster):
    set_key(cluster, "create", "leaked")
    for release in (1, 2):
        cluster.deploy(compose({"web": service(release, **{"x-fairway": USES_KEY})}, secrets=EXTERNAL))
    set_key(cluster, "rotate", "new")
    assert "secret rotate key" in cluster.fairway("service", "rollback", "shop/web", ok=False).stderr
    cluster.fairway("service", "rollback", "shop/web", "--to", "1")
    assert (running(cluster, "web"), keys(cluster)) == (["1"], ["new"])


def test_a_rotation_takes_no_canary_steps(cluster):
    set_key(cluster, "create", "old")
    own = USES_KEY | {"rollout": {"strategy": "canary", "steps": [{"tasks": 1}]}}
    cluster.deploy(compose({"web": service(1, deploy={"replicas": 2}, **{"x-fairway": own})}, secrets=EXTERNAL))
    set_key(cluster, "rotate", "new")
    assert keys(cluster) == ["new", "new"]


@pytest.mark.parametrize("is_granted", [True, False])
def test_a_failure_action_has_them_too(cluster, is_granted):
    set_key(cluster, "create", "old")
    cluster.deploy(compose({"web": service(1, **{"x-fairway": USES_KEY})}, secrets=EXTERNAL))
    anna = add_account(cluster, "anna", grant("deployer", "default", "shop", ("secret/key",) * is_granted))
    update = {"update_config": {"failure_action": "rollback", "order": "stop-first"}}
    done = anna.deploy(compose({"web": service(2, "exit 1", deploy=update)}), ok=False)
    assert (done.returncode, keys(cluster)) == ((8, ["old"]) if is_granted else (7, []))
    assert ("roll-back-service" in cluster.fairway("audit").stdout) is is_granted


def test_a_rotation_during_a_failed_release_shows_who_has_the_old_value(cluster):
    set_key(cluster, "create", "leaked")
    cluster.deploy(compose({"web": service(1, **{"x-fairway": USES_KEY})}, secrets=EXTERNAL))
    cluster.deploy(compose({"web": service(2, "exit 1", **{"x-fairway": USES_KEY})}, secrets=EXTERNAL), ok=False)
    cluster.fairway("secret", "rotate", "key", "-", "--detach", stdin="new")
    assert cluster.fairway("secret", "show", "key").stdout.count("shop/web") == 2
    cluster.fairway("service", "rollback", "shop/web")
    assert (running(cluster, "web"), keys(cluster)) == (["1"], ["new"])
