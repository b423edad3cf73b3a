"""A host with IPv6 privacy extensions is known by its permanent address."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.root

SET_UP = """
ip link add eth0 type veth peer name far
echo 2 >/proc/sys/net/ipv6/conf/eth0/use_tempaddr
echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad
ip link set far up
ip link set eth0 up
ip address add fd10:99::11/64 dev eth0 mngtmpaddr nodad
ip -6 route add default via fd10:99::1 dev eth0
while ip route get fd10:99::1 | grep -qE 'src (fd10:99::11|fe80\\S+) '; do sleep 0.05; done
exec "$@"
"""
ASK = """
from daemon.node.identity.own_address import own_address
from proto.process.sockets import Sockets
print(own_address(Sockets()))
"""


def test_the_permanent_address_is_taken() -> None:
    command = ["unshare", "--net", "sh", "-ec", SET_UP, "sh", sys.executable, "-c", ASK]
    assert subprocess.check_output(command, text=True, timeout=120).strip() == "fd10:99::11"
