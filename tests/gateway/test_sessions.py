"""The bounds of sessions, and whom a link is for."""

from __future__ import annotations

import os
import socket
from unittest.mock import Mock

import pytest

from web import loopback, pages, sessions
from web.failure import Failure
from web.sessions import OWNER_SESSIONS_MAX, Session, Sessions


@pytest.fixture
def clock(monkeypatch):
    now = Mock(s=0)
    monkeypatch.setattr(sessions.time, "time_ns", lambda: now.s * 1e9)
    return now


def session(owner="anna", busy=False):
    return Session(Mock(is_busy=busy), owner)


def test_a_session_ends_when_it_is_idle_or_old(clock):
    known, idle, streaming = Sessions(age_s_max=100, idle_s_max=10), session(), session(busy=True)
    known.add("idle", idle)
    known.add("streaming", streaming)
    clock.s = 11
    known.expire()
    assert (idle.upstream.close.called, known.find("idle"), known.find("streaming")) == (True, None, streaming)
    clock.s = 101
    assert (known.find("streaming"), streaming.upstream.close.called) == (None, True)


def test_one_account_cannot_displace_the_others(clock, monkeypatch):
    known = Sessions(1000, 1000)
    known.add("bert", session("bert"))
    for clock.s in range(OWNER_SESSIONS_MAX + 1):
        known.add(str(clock.s), session())
    assert [bool(known.find(each)) for each in ("bert", "0", "1")] == [True, False, True]
    monkeypatch.setattr(sessions, "SESSIONS_MAX", OWNER_SESSIONS_MAX + 1)
    with pytest.raises(Failure, match="sessions are open"):
        known.add("carla", session("carla"))


def test_the_browser_s_link_is_for_this_user_only():
    with (
        socket.create_server((loopback.ADDRESS, 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        site = loopback.LoopbackSite(server.getsockname()[1], "", Mock(), Mock())
        request = Mock(scope={"client": client.getsockname()})
        links = (loopback._Link(0, users) for users in ({os.getuid()}, {os.getuid() + 1}, ()))
        assert [site._is_for(each, request) for each in links] == [True, False, True]


def test_what_a_provider_says_stays_text():
    assert "<b>" not in pages.confirmation('https://a.test/"><b>', "<b>") + pages.choices(["<b>"], '"><b>')
    assert "javascript" not in pages.confirmation("javascript:alert(1)", "CODE")
