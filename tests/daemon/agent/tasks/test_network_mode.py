"""Name servers of tasks that share their host's network."""

from __future__ import annotations

from pathlib import Path

from daemon.agent.tasks.network_mode import resolv_conf
from proto.objects_pb2 import ContainerSpec


def test_what_a_service_says_of_name_servers_takes_the_place_of_the_hosts(tmp_path: Path) -> None:
    path = tmp_path / "resolv.conf"
    path.write_text("# the host's\nnameserver 192.0.2.1\nsearch example.com\n")
    assert resolv_conf(ContainerSpec(), path) == ""
    assert resolv_conf(ContainerSpec(host_network=True), path) == path.read_text()
    spec = ContainerSpec(host_network=True, dns_servers=["192.0.2.7", "192.0.2.8"], dns_options=["ndots:2"])
    assert resolv_conf(spec, path).splitlines() == [
        "# the host's",
        "search example.com",
        "nameserver 192.0.2.7",
        "nameserver 192.0.2.8",
        "options ndots:2",
    ]
