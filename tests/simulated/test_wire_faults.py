"""What calls between simulated hosts see of partitions, power cuts, slow links and new addresses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
import trio

from proto.host_pb2 import ExecInput
from tests.simulated.contracts.two_hosts import SimulatedHosts, two_hosts

PING = ExecInput(stdin=b"ping")


def on_a_stream(story: Callable[[SimulatedHosts, Any], Awaitable[None]]) -> Callable[..., None]:
    async def begin(hosts: SimulatedHosts) -> None:
        await hosts.start_daemon()
        stream = hosts.stub.Exec()
        await stream.write(PING)
        await stream.read()
        await story(hosts, stream)

    def test(tmp_path: Path) -> None:
        with two_hosts("simulated", tmp_path) as hosts:
            hosts.run(begin)

    return test


async def seconds_until_read(stream: Any) -> float:
    began_s = trio.current_time()
    assert (await stream.read()).stdout == PING.stdin
    return trio.current_time() - began_s


async def seconds_until_lost(stream: Any) -> float:
    began_s = trio.current_time()
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await stream.read()
    assert raised.value.code() is grpc.StatusCode.UNAVAILABLE
    return trio.current_time() - began_s


@on_a_stream
async def test_short_partition_delays_messages_until_the_next_retransmission(
    hosts: SimulatedHosts, stream: Any
) -> None:
    hosts.links.partition([hosts.far])
    await stream.write(PING)
    hosts.simulation.later(1.0, hosts.links.heal)
    assert await seconds_until_read(stream) == pytest.approx(1.4, abs=0.01)


@on_a_stream
async def test_keepalive_ends_an_idle_call_after_a_power_cut(hosts: SimulatedHosts, stream: Any) -> None:
    await hosts.inject(hosts.far.cut_power)
    assert await seconds_until_lost(stream) == pytest.approx(8.0, abs=0.01)
    assert not await hosts.client.sockets.answers(hosts.address, hosts.port, 1.0)
    assert await seconds_until_lost(hosts.stub.Exec()) == pytest.approx(1.0)


@on_a_stream
async def test_unacknowledged_data_end_a_call_sooner(hosts: SimulatedHosts, stream: Any) -> None:
    hosts.links.partition([hosts.far], one_way=True)
    await stream.write(PING)
    assert await seconds_until_lost(stream) == pytest.approx(3.4, abs=0.01)


@on_a_stream
async def test_rebooted_host_resets_an_old_connection_when_it_is_used(hosts: SimulatedHosts, stream: Any) -> None:
    await hosts.inject(hosts.far.cut_power)
    hosts.far.start_daemon = lambda: None
    await hosts.inject(hosts.far.power_on)
    await trio.sleep(1.0)
    await stream.write(PING)
    assert await seconds_until_lost(stream) < 0.01


@on_a_stream
async def test_slow_link_delays_both_directions(hosts: SimulatedHosts, stream: Any) -> None:
    hosts.links.slow_down(hosts.far, 0.4)
    await stream.write(PING)
    assert 0.6 < await seconds_until_read(stream) < 1.01


@on_a_stream
async def test_host_is_reached_only_at_its_new_address(hosts: SimulatedHosts, stream: Any) -> None:
    hosts.far.wires.change_address("198.18.0.99")
    assert await seconds_until_lost(stream) == pytest.approx(8.0, abs=0.01)
    hosts.address = hosts.far.address
    stream = hosts.stub.Exec()
    await stream.write(PING)
    assert await seconds_until_read(stream) < 0.01
