"""The names of a service with a primary, and of members whose host is down."""

from __future__ import annotations

from dataclasses import replace

import pytest

from net.desired_changes import DesiredIndex
from net.dns.messages import TYPE_A
from net.dns.names import NameIndex
from net.model import Frontend
from tests.net.dns.zone import DESIRED, PORTS, WEB
from tests.net.world import endpoint

PRIMARY, STANDBY, STARTING, LOST = (f"10.112.1.{number}" for number in range(201, 205))
DB = Frontend("id-db", "db", "shop", "default", "", PORTS, ("A",), follows_primary=True, lost_members=((4, LOST),))
MEMBERS = (
    replace(endpoint("db", 1, 1, PRIMARY, "A"), primary=True),
    replace(endpoint("db", 2, 1, STANDBY, "A", False), standby=True),
    endpoint("db", 3, 1, STARTING, "A", False),
)
OF_APP_WEB = Frontend("id-standby", "standby", "web", "default", "10.120.0.88", PORTS, ("A",))


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("db", [PRIMARY]),
        ("standby.db", [STANDBY]),
        ("standby.shop_db", [STANDBY]),
        ("tasks.db", [PRIMARY, STANDBY]),
        ("3.db", [STARTING]),
        ("4.db", [LOST]),
        ("5.db", []),
        ("standby.web", [OF_APP_WEB.vip]),  # the asker's own service web has no primary
    ],
)
def test_names(name: str, expected: list[str]) -> None:
    index, names = DesiredIndex(), NameIndex()
    desired = replace(DESIRED, frontends=(*DESIRED.frontends, DB, OF_APP_WEB), endpoints=(*DESIRED.endpoints, *MEMBERS))
    names.advance(desired, index, index.advance(desired))
    assert [place.address for place in names.resolve(name, TYPE_A, names.asker(WEB)).destinations] == expected
