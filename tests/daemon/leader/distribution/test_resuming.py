"""A new session brings what differs, and leaves the host with what a complete state would."""

from __future__ import annotations

import copy
from typing import NoReturn

import pytest
import trio

from daemon.leader.distribution import outboxes
from daemon.leader.distribution.host_state import HostStates
from daemon.leader.distribution.plan import Distribution
from daemon.node.errors import Refused
from daemon.node.host import state_parts
from daemon.node.host.view import HostView
from daemon.state.draft import Draft
from daemon.workloads.commands.services import plan_remove_app
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.host_pb2 import HostInstruction, HostItem, HostReport, HostState
from proto.rules.levels import FEATURE_LEVEL
from tests.daemon.cluster_model import ClusterModel, app_spec, with_volume
from tests.daemon.leader.distribution.fleet import Fleet, change, in_fleet, known, model_of, on
from tests.daemon.plans import transaction_of

HOST = "node-host-2"


def site(*apps: str) -> ClusterModel:
    model = model_of(3)
    for app in apps:
        model.deploy(app_spec(app, ["data"], db=with_volume(on(2), "data"), web=on(3)))
    model.settle()
    return model


def resume(view: HostView, model: ClusterModel) -> HostState:
    """With a leader that has just taken office."""
    state = HostState.FromString(Distribution(model.store).complete_state(HOST, view.digests))
    view.apply(state)
    complete = HostView()
    complete.apply(HostStates(model.store).complete(HOST))
    assert known(view) == known(complete)
    return state


def test_a_host_that_has_missed_nothing_gets_its_own_items_and_keeps_the_rest() -> None:
    model, view = site("shop"), HostView()
    assert not resume(view, model).resumed
    versions = {kind: view.version(kind) for kind in ("node", "endpoint", "frontend")}
    state = resume(view, model)
    assert state.resumed and {state_parts.part_of(item) for item in state.put} == {state_parts.OWN}
    assert versions == {kind: view.version(kind) for kind in versions}


def test_own_items_belong_to_no_part_with_a_digest() -> None:
    assert {state_parts.part_of(item) for item in HostStates(site("shop").store).own_items(HOST)} == {state_parts.OWN}


def test_parts_are_the_same_in_every_build() -> None:
    endpoint = HostItem(key="endpoint/t", endpoint=objects.Endpoint(service_id="s"))
    assert [state_parts.part_of(each) for each in (HostItem(key="node/a"), endpoint)] == ["41", "es"]


def test_what_was_removed_while_the_host_was_away_goes() -> None:
    model, view = site("shop", "blog"), HostView()
    resume(view, model)
    model.apply(
        transaction_of(plan_remove_app, Draft(model.store, 0, str), control.RemoveAppRequest(app="blog", volumes=True))
    )
    model.settle()
    assert not [item for item in resume(view, model).put if item.HasField("endpoint")]


def test_a_host_follows_a_restore_to_another_history() -> None:
    """Revisions say nothing then: the same number stands for other contents."""
    view = HostView()
    resume(view, site("shop", "blog"))
    resume(view, site("wiki", "blog"))
    resume(view, site("shop"))


def test_a_daemon_resumes_from_what_it_has_saved() -> None:
    model, view, restarted = site("shop"), HostView(), HostView()
    resume(view, model)
    restarted.restore(copy.deepcopy(view.to_state()))
    assert resume(restarted, model).resumed and restarted.complete


def test_a_host_forgets_its_digests_under_a_leader_that_tells_none() -> None:
    model, view = site("shop"), HostView()
    resume(view, model)
    view.apply(HostStates(site("blog").store).complete(HOST))  # as 0.5.0 sends it
    assert not resume(view, model).resumed


def test_after_a_failure_in_the_middle_of_a_change_hosts_get_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> NoReturn:
        monkeypatch.undo()
        raise RuntimeError("once")

    async def body(fleet: Fleet) -> None:
        monkeypatch.setattr(Distribution, "_send_own", fail)
        change(fleet.model, objects.Node, "node-host-3", api_port=1234)
        await trio.sleep(1)
        change(fleet.model, objects.Node, "node-host-1", api_port=1234)
        await fleet.rest()
        assert [node.api_port for node in fleet["host-2"].view.nodes].count(1234) == 2
        assert fleet.sessions.cluster_network_revision() == fleet.model.store.revision

    in_fleet(site("shop"), body)


def test_hosts_that_read_nothing_keep_others_from_their_state_only_for_a_moment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(outboxes, "COMPLETE_BYTES_MAX", 1)

    async def body(fleet: Fleet) -> None:
        times_s = []

        async def stuck(_: HostInstruction) -> None:
            times_s.append(trio.current_time())
            await trio.sleep_forever()

        for host in fleet.hosts.values():
            host._take = stuck
            fleet.connect(host.node_id)
        await fleet.rest()
        assert [each - times_s[0] for each in times_s] == [0, 1, 2]

    in_fleet(site(), body)


def test_a_session_that_begins_as_the_leader_loses_office_is_refused() -> None:
    """Nobody would commit its reports or end it, and the host would never look for the next leader."""

    async def body(fleet: Fleet) -> None:
        async def first_report() -> HostReport:
            fleet.sessions.close()
            return HostReport(feature_level=FEATURE_LEVEL)

        async def send(_data: bytes) -> None:
            pytest.fail("the session is served")

        with pytest.raises(Refused, match="time in office is over"):
            await fleet.sessions.serve_serialised(HOST, first_report, send)

    in_fleet(model_of(3), body)
