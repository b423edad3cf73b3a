"""When a host counts as silent, and which endpoints are then avoided."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from net.probes import silence as limits
from net.probes.silence import PING_INTERVAL_S, Silence, avoided_endpoints
from tests.net.world import ENDPOINTS

HOST = "10.112.2.1"


def known(round_trip_s: float) -> Silence:
    silence = Silence()
    silence.used(HOST, 0)
    assert silence.step(0) == [HOST]
    silence.answered(HOST, 0, round_trip_s)
    assert silence.due_s == math.inf
    return silence


def seconds_until_silent(silence: Silence, begin_s: float = 100.0) -> float:
    silence.used(HOST, begin_s)
    while (now_s := silence.due_s) < math.inf:
        silence.step(now_s)
        if silence.silent:
            break
    return now_s - begin_s


@pytest.mark.parametrize(("round_trip_s", "expected_s"), [(0.001, 0.2), (0.05, 0.2), (0.14, 0.45), (30, 2.0)])
def test_the_timeout_follows_the_round_trip(round_trip_s: float, expected_s: float) -> None:
    assert seconds_until_silent(known(round_trip_s)) == pytest.approx(expected_s, abs=PING_INTERVAL_S + 1e-6)


def test_a_host_that_has_never_answered_is_not_suspected() -> None:
    assert seconds_until_silent(Silence()) == math.inf


def test_a_pause_of_this_daemon_is_no_silence_of_the_other_host() -> None:
    silence = known(0.001)
    silence.used(HOST, 1)
    for now_s in range(1, 1 + limits.PINGS_MIN):
        assert (silence.step(now_s), silence.silent) == ([HOST], set())


def test_only_an_answer_to_a_ping_of_this_wait_ends_the_suspicion() -> None:
    silence = known(0.001)
    seconds_until_silent(silence, 100)
    for sent_s in (99, 200, math.nan):
        silence.answered(HOST, sent_s, 101)
    assert silence.silent == {HOST}
    silence.answered(HOST, 100.1, 101)
    assert (silence.silent, silence.due_s) == (set(), math.inf)


def test_a_host_that_stays_silent_is_pinged_once_a_second() -> None:
    silence = known(0.001)
    seconds_until_silent(silence)
    for _ in range(limits.FAST_PINGS_MAX):
        assert silence.step(now_s := silence.due_s) == [HOST]
    assert (silence.due_s - now_s, silence.silent) == (pytest.approx(1), {HOST})


def test_a_host_that_answers_one_ping_a_second_is_suspected_ever_more_rarely() -> None:
    silence, began_s, answered_s = known(0.001), [], 0.0
    for now_s in (1 + tick * PING_INTERVAL_S * 1.01 for tick in range(12_000)):
        silence.used(HOST, now_s)
        was_silent = bool(silence.silent)
        pinged = silence.step(now_s)
        began_s += [now_s] * (bool(silence.silent) and not was_silent)
        if pinged and now_s >= answered_s + 1:
            silence.answered(HOST, now_s, answered_s := now_s)
    assert len(began_s) <= 10 and began_s[-1] - began_s[-2] > 200


def test_an_answer_that_waited_for_a_slow_poll_is_no_round_trip() -> None:
    silence = known(0.001)
    seconds_until_silent(silence, 1)
    for _ in range(limits.FAST_PINGS_MAX):
        silence.step(now_s := silence.due_s)
    silence.answered(HOST, now_s, now_s + 1)
    assert seconds_until_silent(silence) < 0.3


def test_the_number_of_awaited_hosts_is_bounded() -> None:
    silence = Silence()
    for number in range(2 * limits.AWAITED_HOSTS_MAX):
        silence.used(str(number), 0)
    assert len(silence.step(0)) == limits.AWAITED_HOSTS_MAX


@pytest.mark.parametrize(
    ("silent", "unready", "expected"),
    [
        ((), "", []),
        (("node3",), "", ["web3"]),  # one1 is the only task of its service
        (("node2", "node3"), "", ["web2", "web3"]),
        (("node2", "node3"), "web1", []),
        (("node3",), "web3", []),
        (("node1", "node2", "node3"), "", []),
    ],
)
def test_a_service_always_keeps_a_backend(silent: tuple[str, ...], unready: str, expected: list[str]) -> None:
    endpoints = [replace(each, ready=each.task_id != unready) for each in ENDPOINTS]
    assert [each.task_id for each in avoided_endpoints(endpoints, silent)] == expected
