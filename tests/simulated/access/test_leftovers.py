"""`auth revoke` lists what the account has left behind."""

from __future__ import annotations

import re
import shlex

import pytest

from proto import objects_pb2 as objects
from proto.webhooks_pb2 import Webhook
from tests.simulated.access.accounts import add_account, add_tenant, grant, put
from tests.simulated.world.cluster import Cluster

HOOK = ("--url", "https://chat.invalid/", "--event", "certificate")


def run_advice(cluster: Cluster, text: str) -> int:
    commands = re.findall(r"`fairway ([^`]*)` ends it", text)
    for command in commands:
        cluster.fairway(*shlex.split(command))
    return len(commands)


@pytest.mark.usefixtures("receivers")
def test_it_names_each_door_with_the_command_that_closes_it(single: Cluster) -> None:
    add_tenant(single, "red")
    anna, bob = add_account(single, "anna", grant("admin")), add_account(single, "bob", grant("developer", "red"))
    anna.fairway("auth", "token", "create", "ci", "--role", "viewer")
    token = anna.json("token", "create", "--role", "voter")["token"]["meta"]["id"]
    anna.fairway("webhook", "create", "all", *HOOK)
    anna.fairway("maintenance", "schedule", "set", "nightly", "--window", "Sun 02:00-04:00", "--command", "true")
    bob.fairway("webhook", "create", "mine", *HOOK)
    single.fairway("webhook", "create", "other", *HOOK)
    assert "user/anna" in single.fairway("token", "ls").stdout
    assert "user/anna" in single.fairway("webhook", "ls").stdout

    said = single.fairway("auth", "revoke", "anna").stderr
    assert "created ci" in said and run_advice(single, said) == 3
    assert single.store.get(objects.JoinToken, token).revoked
    assert run_advice(single, single.fairway("auth", "revoke", "bob").stderr) == 1
    assert [each.meta.name for each in single.store.table(Webhook)] == ["other"]


def test_it_says_where_an_earlier_version_recorded_no_creator(single: Cluster) -> None:
    add_account(single, "anna", grant("admin"))
    put(single, objects.JoinToken(meta=objects.Meta(id="0" * 26), expires_unix_ms=1 << 50))
    assert "does not know who created 1 join token" in single.fairway("auth", "revoke", "anna").stderr
