"""Pauses each of three hosts under real programs, as a follower and as the leader. `-s` shows each recovery's time."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.system.pauses import HOSTS, Shop, running_shop

pytestmark = pytest.mark.lab

WEB_START_S = 40
RECOVERY_S_MAX = 5.0


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with running_shop(tmp_path_factory.mktemp("pauses"), WEB_START_S) as made:
        yield made


@pytest.mark.parametrize("role", ["follower", "leader"])
@pytest.mark.parametrize("host", HOSTS)
@pytest.mark.parametrize("seconds", [2, 10, 50], ids="{}s".format)
def test_all_works_soon_after_a_pause(shop: Shop, seconds: int, host: str, role: str) -> None:
    cluster = shop.cluster
    cluster.wait_steady()
    if (cluster.leader() == host) != (role == "leader"):
        cluster.fairway("raft", "transfer", host if role == "leader" else HOSTS[HOSTS.index(host) - 1])
        cluster.wait_steady()
    shop.wait_working()

    shop.pause(host, seconds)
    resumed_s = time.monotonic()
    shop.wait_working()

    took_s = time.monotonic() - resumed_s
    print(f"{host} paused for {seconds} s as {role}: all works {took_s:.1f} s later")  # noqa: T201
    assert took_s <= RECOVERY_S_MAX, "nothing is lost and no client is deaf, but the recovery was slow"
