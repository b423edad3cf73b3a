"""What goes into a record, what stays out, and which records make room."""

from __future__ import annotations

import json

import pytest

from daemon.access.audit.calls import RECORD_BYTES_MAX
from daemon.access.audit.details import describe_objects, describe_request
from daemon.access.audit.folding import REFUSALS_MAX, REPEATS_MAX, Folding
from daemon.access.audit.index import Entry
from daemon.access.audit.masking import safe_command, safe_text
from daemon.access.audit.retention.plan import to_delete
from daemon.monitoring.webhooks.formats import Envelope, request_for
from daemon.monitoring.webhooks.message import Message
from proto import control_pb2 as control
from proto import host_pb2 as host
from proto import objects_pb2 as objects
from proto.audit_pb2 import AuditRecord
from proto.rules.callers import Scope
from proto.webhooks_pb2 import Webhook
from spec.audit import record_line


@pytest.mark.parametrize(
    ("command", "kept"),
    [
        (["admin", "--token=s3cret", "list"], "admin --token=*** list"),
        (["admin", "--api-key", "s3cret", "list"], "admin --api-key *** list"),
        (["env", "DB=s3cret and more", "migrate"], "env DB=*** migrate"),
        (["mysql", "-uroot", "-ps3cret", "shop"], "mysql -uroot -p*** shop"),
        (["redis-cli", "-a", "s3cret", "ping"], "redis-cli -a *** ping"),
        (["psql", "postgres://app:s3cret@db/shop"], "psql postgres://app:***@db/shop"),
        (["psql", "-c", "ALTER USER app PASSWORD 's3 cret'"], "psql -c ALTER USER app PASSWORD ***"),
        (["mysql", "-e", "CREATE USER app IDENTIFIED BY 's3cret'"], "mysql -e CREATE USER app IDENTIFIED BY ***"),
        (["curl", "-H", "Authorization: Bearer s3cret", "api"], "curl -H Authorization: Bearer *** api"),
        (["curl", "-u", "app:s3cret", "-d", '{"password": "s3cret"}'], 'curl -u app:*** -d {"password": ***}'),
        (["sh", "-c", "TOKEN=s3cret; rm -r /data"], "sh -c TOKEN=***; rm -r /data"),
        (["sh", "-c", "mysql -u root -ps3cret shop"], "sh -c mysql -u root -p*** shop"),
        (["sh", "-c", "A=$(reboot) TOKEN=x&&id"], "sh -c A=$(reboot) TOKEN=***&&id"),
        (["mkdir", "-p", "/data/new"], "mkdir -p /data/new"),
        (["cat", "/run/secrets/token", "/etc/passwd"], "cat /run/secrets/token /etc/passwd"),
    ],
)
def test_secrets_in_a_command_are_masked(command: list[str], kept: str) -> None:
    assert " ".join(safe_command(command)) == kept


def test_a_token_that_is_pasted_in_place_of_a_name_is_masked() -> None:
    assert safe_text(f"fairway-voter-{'a1' * 40}") == "***"
    assert safe_text(f"web@sha256:{'a1' * 32}") == f"web@sha256:{'a1' * 32}"


@pytest.mark.parametrize(
    "request_",
    [
        control.CreateFileRequest(name="key", content=b"s3cret", labels={"note": "s3cret"}),
        control.RunOnceRequest(service="web", environment={"KEY": "s3cret"}),
        control.UpdateRegistryRequest(registry="r", login={"user": "ci", "password": b"s3cret"}),
        control.RevokeTokenRequest(token="s3cret"),
        control.DeployAppRequest(app={"name": "a", "services": {"b": {"container": {"environment": {"K": "s3cret"}}}}}),
        control.CreateObjectRequest(object={"webhooks": [{"sealed_url": b"https://x/s3cret"}]}),
        host.ExecInput(start={"task_id": "web", "environment": {"KEY": "s3cret"}}),
    ],
)
def test_values_of_a_request_are_left_out(request_: object) -> None:
    record = AuditRecord()
    describe_request(record, request_)
    assert b"s3cret" not in record.SerializeToString()


def test_a_huge_request_makes_a_small_record_that_shows_the_cut() -> None:
    huge = "ü " * 500_000
    start = host.ExecStart(task_id=huge, user=huge, working_dir=huge, command=["echo", *[huge] * 3, *["a"] * 1000])
    record = AuditRecord(action="exec")
    describe_request(record, host.ExecInput(start=start))
    describe_objects(record, [objects.Task(meta={"name": huge, "id": "i" * 26}, app="a" * 63)] * 1000, Scope.TENANT)
    assert record.ByteSize() < RECORD_BYTES_MAX
    assert (record.command[-1], record.target[-1], record.objects_omitted) == ("…", "…", 984)


def test_attach_and_debug_are_actions_of_their_own() -> None:
    for start, action in (({"attach": True}, "attach"), ({"debug": {"image": "tools"}}, "debug"), ({}, "exec")):
        record = AuditRecord(action="exec")
        describe_request(record, host.ExecInput(start=start))
        assert record.action == action


def test_a_callers_text_stays_text() -> None:
    text = "x\n2026-01-01 user/bob allowed \x1b[2J\x1b[31m\u202e <!channel> @all [a](b)"
    record = AuditRecord(actor="user/eve", action="exec", target=text, command=[text], details={"path": text})
    assert record_line(record).isprintable()
    body = json.loads(request_for(Message(records=[record]), Envelope(Webhook(), "", "c", 1)).body)
    assert not any(markup in body["text"] for markup in ("\n", "\x1b", "<", "@all", "]("))
    assert body["audit"][0]["command"] == [text]


def test_a_flood_of_refusals_hides_no_call_that_was_allowed() -> None:
    folding = Folding()

    def stored(outcome: str, targets: range | list[int]) -> int:
        made = (AuditRecord(actor="user/eve", outcome=outcome, target=str(each)) for each in targets)
        return sum(not folding.folds(each) for each in made)

    assert stored("OUTCOME_REFUSED", range(1000)) == REFUSALS_MAX
    assert stored("OUTCOME_ALLOWED", range(100)) == 100
    assert stored("OUTCOME_ALLOWED", [100] * 100) == REPEATS_MAX
    assert [each.count for each in folding.summaries()] == [1000 - REFUSALS_MAX, 100 - REPEATS_MAX]


def test_whoever_has_most_loses_their_oldest_records() -> None:
    quiet = [("blue", True, "bert"), ("red", True, "rita"), ("red", True, "eve0"), ("", False, "anonymous")]
    noisy = [("red", False, f"eve{number % 20}") for number in range(1000)]
    entries = [Entry(at, at, str(at), 100, *share) for at, share in enumerate([*quiet * 5, *noisy])]
    kept = sorted(set(entries) - set(to_delete(entries, 1, 10_000)))
    assert kept[:19] == entries[1:20] and kept[-20:] == entries[-20:]
    assert 80 < len(kept) <= 90


def test_the_command_of_a_run_begins_with_its_entrypoint():
    record = AuditRecord()
    describe_request(record, control.RunOnceRequest(entrypoint={"values": ["rm"]}, command={"values": ["/data"]}))
    assert record.command == ["rm", "/data"]
