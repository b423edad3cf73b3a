"""Which ports `init` and `host add` check. tests/system/test_over_ssh_cloud.py sends real packets."""

from __future__ import annotations

import pytest

from cli.servers import port_plan
from cli.servers.port_plan import Contact, Need, Peer
from proto import objects_pb2 as objects


@pytest.mark.parametrize(
    ("network", "address", "strict", "ports"),
    [
        ({}, "10.0.0.1", True, (4789,)),
        ({"vxlan_port": 4790}, "10.0.0.1", True, (4790,)),
        ({}, "203.0.113.1", True, (51871, 51872)),
        ({}, "203.0.113.1", False, (4789,)),
        ({"encryption": objects.ENCRYPTION_NONE}, "203.0.113.1", True, (4789,)),
        ({"encryption": objects.ENCRYPTION_WIREGUARD}, "10.0.0.1", False, (51871, 51872)),
    ],
)
def test_only_the_overlay_ports_in_use_are_checked(
    network: dict[str, int], address: str, strict: bool, ports: tuple[int, ...]
) -> None:
    assert port_plan.overlay_ports(objects.NetworkSettings(**network), [address], strict=strict) == ports


def test_a_worker_needs_no_port_for_consensus() -> None:
    voter = Peer("voter", "10.0.0.2")
    worker = Peer("worker", "10.0.0.3", is_voter=False)
    paths = port_plan.paths([voter, worker], Contact(Peer("leader", "10.0.0.1"), 7445, 7443, 7444), [4789])
    assert port_plan.describe(path for path in paths if path.need is not Need.OPTIONAL) == [
        "voter does not reach leader at 10.0.0.1 on TCP 7443, TCP 7444 and TCP 7445",
        "voter does not reach worker at 10.0.0.3 on UDP 4789",
        "worker does not reach leader at 10.0.0.1 on TCP 7443 and TCP 7445",
        "worker does not reach voter at 10.0.0.2 on TCP 7443 and UDP 4789",
    ]


def test_many_hosts_are_checked_against_the_first_few_and_reported_briefly() -> None:
    hosts = [Peer(f"host-{number}", f"10.0.0.{number}") for number in range(1, 51)]
    paths = list(port_plan.paths(hosts, Contact(hosts[0]), [4789]))
    assert {path.target for path in paths if path.source == hosts[-1]} == set(hosts[: port_plan.HUBS_MAX])
    assert len(port_plan.describe(paths)) == port_plan.LINES_MAX + 1
