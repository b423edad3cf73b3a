"""The network of a single host."""

from __future__ import annotations

from net.model import DesiredNetwork, LocalTask
from tests.net.world import CONFIG, ENDPOINTS, FRONTENDS, HOSTS, NETWORKS

DESIRED = DesiredNetwork(
    CONFIG, HOSTS[0], HOSTS, FRONTENDS, ENDPOINTS, NETWORKS, (LocalTask("web1", "10.112.1.11", ("A",)),)
)
# An underlay that leads nowhere.
UNDERLAY = (
    "sysctl -qw net.ipv6.conf.default.accept_dad=0; ip link set lo up; ip link add under type veth peer name other;"
    "ip addr add 198.51.100.1/24 dev under; ip link set under up; ip link set other up"
)
