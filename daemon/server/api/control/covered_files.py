"""Asks hosts which files of an app's tasks would be covered by the mounts that a deploy adds."""

from __future__ import annotations

import contextlib

import grpc
import trio

from daemon.access.call import Call
from daemon.node.errors import Refused
from daemon.workloads.deploy.added_mounts import Findings, searches
from proto.control_pb2 import AppSpec
from proto.process.grpc_trio import call as answered
from proto.storage_pb2 import CoveredFiles

SEARCH_S_MAX = 10.0  # for all of them
SEARCHES_AT_ONCE_MAX = 16


async def find_covered_files(call: Call, app: AppSpec) -> Findings:
    wanted = [*searches(call.store, app)]
    answers: dict[int, CoveredFiles] = {}
    limiter = trio.CapacityLimiter(SEARCHES_AT_ONCE_MAX)

    async def ask(number: int) -> None:
        async with limiter:
            with contextlib.suppress(Refused, grpc.aio.AioRpcError):  # the plan says that the host did not answer
                stub = call.host(call.node(wanted[number].node_id))
                answers[number] = await answered(stub.FindCoveredFiles(wanted[number].request, timeout=SEARCH_S_MAX))  # type: ignore[arg-type]

    if wanted:
        with trio.move_on_after(SEARCH_S_MAX):
            async with trio.open_nursery() as nursery:
                for number in range(len(wanted)):
                    nursery.start_soon(ask, number)
    return [(search, answers.get(number)) for number, search in enumerate(wanted)]
