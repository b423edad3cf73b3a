"""While encryption is turned on or off, no FDB entry names an address that has no route."""

from dataclasses import replace

from net.model import DesiredNetwork, Encryption
from net.netlink import routes
from net.overlay.device import _steps
from net.overlay.plan import overlay_of
from tests.net.world import CONFIG, HOSTS


def overlay(sending):
    config = replace(CONFIG, encryption=Encryption(sending, (0, 1)))
    return overlay_of(DesiredNetwork(config=config, local=HOSTS[0], hosts=HOSTS), 7, wireguard=8 * sending)


def test_routes_into_wireguard_come_first_and_go_last():
    on, off = ([each.kind for each in _steps(overlay(after), overlay(1 - after))[0]] for after in (1, 0))
    assert on == [routes.NEWROUTE] * 2 + [routes.NEWNEIGHBOUR] * 2
    assert off == [routes.NEWNEIGHBOUR] * 2 + [routes.DELROUTE] * 2
