"""Each option of a silence decides which alerts it mutes, or is stored with it."""

from __future__ import annotations

import pytest

from daemon.monitoring.alerts.silences import DURATION_MS_MAX, plan_end_silence, plan_silence
from daemon.monitoring.alerts.states import matches
from daemon.node.errors import Refused
from daemon.state.draft import Draft
from proto.alerts_pb2 import Alert, CreateSilenceRequest, Silence
from proto.objects_pb2 import App, Node, Service, Volume
from tests.daemon.monitoring.problems import store_of

NOW_UNIX_MS = 5000
ALERTS = [
    Alert(meta={"id": f"{key}-id", "name": name, "tenant": tenant}, app=subject.rpartition("/")[0], subject=subject)
    for key, name, tenant, subject in [
        ("full", "volume-filling", "default", "shop/data"),
        ("failing", "volume-failing", "default", "shop/data"),
        ("slow", "own-rule", "default", "shop/web"),
        ("wiki", "volume-filling", "default", "wiki/files"),
        ("red", "volume-filling", "red", "shop/data"),
        ("host", "disk-filling", "", "host-1"),
    ]
]


@pytest.fixture
def draft():
    rules = {"alerts": {"rules": [{"name": "own-rule"}]}}
    store = store_of(
        Node(meta={"name": "host-1"}),
        App(meta={"name": "shop", "tenant": "default"}),
        Service(meta={"name": "web", "tenant": "default"}, app="shop", spec=rules),
        Volume(meta={"id": "volume-id", "name": "data", "tenant": "default"}, app="shop"),
        *(Silence(meta={"id": name, "name": name}) for name in ("quiet-1-id", "quiet-2-id")),
        *ALERTS,
    )
    return Draft(store, NOW_UNIX_MS, lambda: "new")


def create(draft, tenant="", duration_ms=60_000, **options):
    return plan_silence(draft, CreateSilenceRequest(duration_ms=duration_ms, **options), tenant, "ann")


@pytest.mark.parametrize(
    ("options", "muted"),
    [
        ({}, "full failing slow wiki red host"),
        ({"tenant": "red"}, "red"),
        ({"alert": "volume-filling"}, "full wiki red"),
        ({"alert": "own-rule"}, "slow"),
        ({"target": "shop"}, "full failing slow"),
        ({"target": "shop", "alert": "volume-filling"}, "full"),
        ({"target": "shop/data"}, "full failing"),
        ({"target": "volume-id"}, "full failing"),
        ({"target": "web"}, "slow"),
        ({"target": "host-1"}, "host"),
        ({"target": "full"}, "full"),
    ],
)
def test_a_silence_mutes_only_what_it_names(draft, options, muted):
    reply = create(draft, **options)
    found = [each.meta.id.removesuffix("-id") for each in ALERTS if matches(draft.get(Silence, "new"), each)]
    assert (found, reply.alert_count) == (muted.split(), len(found))


def test_a_silence_has_its_end_comment_and_author(draft):
    create(draft, duration_ms=7000, comment="new disks")
    stored = draft.get(Silence, "new")
    assert (stored.ends_unix_ms, stored.comment, stored.created_by) == (NOW_UNIX_MS + 7000, "new disks", "ann")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"duration_ms": 999}, "lasts between"),
        ({"duration_ms": DURATION_MS_MAX + 1}, "lasts between"),
        ({"comment": "x" * 501}, "the limit is 500"),
        ({"alert": "unknown"}, "no alert named"),
        ({"target": "volume-filling"}, "use --alert"),
        ({"target": "full", "alert": "own-rule"}, "that alert is volume-filling"),
    ],
)
def test_an_invalid_option_is_refused(draft, options, message):
    with pytest.raises(Refused, match=message):
        create(draft, **options)


def test_only_the_named_silence_ends(draft):
    with pytest.raises(Refused, match="write more"):
        plan_end_silence(draft, "quiet")
    plan_end_silence(draft, "quiet-2")
    assert draft.changed(Silence) == {"quiet-2-id": None}
