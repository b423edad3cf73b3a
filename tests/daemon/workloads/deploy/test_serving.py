"""When a deploy may say that its app is served."""

from __future__ import annotations

import pytest

from daemon.node.host.conditions import PROXY
from daemon.workloads.deploy.serving import affects_services, check_app_serving
from proto import objects_pb2 as objects
from proto.faults_pb2 import CheckServingReply, PlannerFault
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel

SERVED, WAITING, FAILED = (
    CheckServingReply.STATE_SERVED,
    CheckServingReply.STATE_WAITING,
    CheckServingReply.STATE_FAILED,
)
BROKEN = {"conditions": [objects.NodeCondition(kind=PROXY, message="port 80 is in use")]}
NO_INGRESS = {"meta": objects.Meta(labels={"ingress": "false"})}
DOWN = {"state": objects.NODE_STATE_DOWN}
META = objects.Meta(name="web", tenant="default", labels={"tier": "front"})
PLAIN = objects.Service(meta=META, app="shop")
PUBLISHED = objects.Service(meta=META, app="shop", spec={"ports": [{"published": 8080}]})
ROUTED = objects.Service(meta=META, app="shop", spec={"http": {"routes": [{"hosts": ["a.test"]}]}})
ACME = objects.Service(
    meta=META, app="shop", spec={"http": {"routes": [{"hosts": ["a.test"], "tls": {"issuer": "x"}}]}}
)


@pytest.mark.parametrize(
    ("service", "hosts", "confirmed", "state", "said"),
    [
        (ROUTED, ({}, {}), "12", SERVED, ""),
        (ROUTED, ({}, DOWN), "1", SERVED, ""),
        (ROUTED, ({}, {}), "1", SERVED, "host-2 did not confirm"),
        (ROUTED, ({}, {}), "", WAITING, "host-1 and host-2 did not confirm"),
        (ROUTED, (NO_INGRESS, {}), "1", WAITING, "host-2 did not confirm"),
        (ROUTED, ({}, BROKEN), "12", SERVED, "the proxy does not work on host-2: port 80 is in use"),
        (ROUTED, (BROKEN, BROKEN), "12", FAILED, "the proxy does not work on host-1 and host-2: port 80 is in use"),
        (ROUTED, (BROKEN, {}), "1", WAITING, "host-2 did not confirm"),
        (ROUTED, (NO_INGRESS, NO_INGRESS), "12", FAILED, "no host that is up serves routes"),
        (ACME, ({}, {}), "12", SERVED, "there is no certificate for a.test yet"),
        (PUBLISHED, (BROKEN, NO_INGRESS), "12", SERVED, ""),
        (PUBLISHED, ({}, {}), "", WAITING, "did not confirm"),
        (PLAIN, ({}, {}), "", SERVED, ""),
    ],
)
def test_an_app_is_served_when_a_host_serves_it_and_the_others_are_named(
    service: objects.Service, hosts: tuple[dict, ...], confirmed: str, state: int, said: str
) -> None:
    model = ClusterModel(len(hosts))
    for number, fields in enumerate(hosts, 1):
        model.change_node(f"host-{number}", **fields)
    reply = check_app_serving(model.store, [service], [], {f"node-host-{number}" for number in confirmed})
    assert reply.state == state
    assert said in (text := "; ".join(reply.warnings if state == SERVED else reply.errors))
    assert bool(said) == bool(text)


@pytest.mark.parametrize(("blocking", "state"), [(True, FAILED), (False, SERVED)])
def test_only_a_fault_that_keeps_the_app_from_working_fails_the_deploy(blocking: bool, state: int) -> None:
    fault = PlannerFault(subject_kind="service", subject="shop/web", planner="proxy", error="no", blocking=blocking)
    reply = check_app_serving(ClusterModel(1).store, [PLAIN], [fault], ())
    assert reply.state == state
    assert [*reply.errors, *reply.warnings] == ["service shop/web cannot be planned (proxy): no"]


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ({}, True),
        ({"selects": {"app": "shop", "service": "web", "labels": {"tier": "front"}}}, True),
        ({"selects": {"app": "blog"}}, False),
        ({"selects": {"service": "db"}}, False),
        ({"selects": {"labels": {"tier": "back"}}}, False),
        ({"dry_run": True}, False),
    ],
)
def test_the_fault_of_a_policy_concerns_the_services_that_it_closes(policy: dict, expected: bool) -> None:
    model, meta = ClusterModel(1), objects.Meta(id="policy", name="closed", tenant="default")
    model.apply(TransactionBuilder().create(objects.Policy(meta=meta, **policy)))
    assert affects_services(model.store, PlannerFault(meta=meta, subject_id="policy"), [PLAIN]) == expected
    assert not affects_services(model.store, PlannerFault(meta={"tenant": "red"}, subject_id="policy"), [PLAIN])
