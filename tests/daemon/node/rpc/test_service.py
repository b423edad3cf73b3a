"""A call that reaches a leader while it is being replaced."""

from __future__ import annotations

from typing import Any, cast

import pytest
import trio
import trio.testing

from daemon.node.effects import note_effect
from daemon.node.errors import NotLeading
from daemon.node.rpc.service import Method, _run
from proto import control_pb2 as control

CONTROL = control.DESCRIPTOR.services_by_name["Control"]


def answer(name: str, request: Any, *, leads_s: float = 1.0, begins: bool = True, acts: bool = True) -> str:
    """Of a host that believes for `leads_s` that it leads. `begins`: it finds out only inside the method, and with
    `acts` only after it has changed something."""

    async def redirect(_method: Any, _caller: Any, _context: Any, _receive: Any, send: Any, _request: Any) -> bool:
        if trio.current_time() >= leads_s:
            await send("from the next leader")
            return True
        if not begins:
            raise NotLeading("no majority")
        return False

    async def function(*_: Any) -> None:
        if acts:
            note_effect()
        raise NotLeading("no majority")

    method = Method(CONTROL.methods_by_name[name], f"/{CONTROL.full_name}/{name}")
    clock = trio.testing.MockClock(autojump_threshold=0)
    return str(trio.run(_run, method, function, cast(Any, None), redirect, request, None, clock=clock))


def test_what_may_be_repeated_or_has_not_begun_goes_on_to_the_next_leader() -> None:
    assert answer("ListNodes", control.ListNodesRequest()) == "from the next leader"
    assert answer("DeployApp", control.DeployAppRequest(request_id="once")) == "from the next leader"
    assert answer("StopTask", control.StopTaskRequest(), begins=False) == "from the next leader"
    assert answer("UpdateNode", control.UpdateNodeRequest(), acts=False) == "from the next leader"


def test_a_change_is_not_made_twice_and_no_call_waits_forever() -> None:
    with pytest.raises(NotLeading):
        answer("DeployApp", control.DeployAppRequest())
    with pytest.raises(NotLeading):
        answer("ListNodes", control.ListNodesRequest(), leads_s=60)
