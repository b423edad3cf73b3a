"""The control API's lists in pages, its overview, and the watch of both."""

from __future__ import annotations

from daemon.access.call import Call
from daemon.errors import Kind, Refused
from daemon.rpc.service import Send
from proto import summaries_pb2 as summaries


class ControlSummaries:
    async def list_summaries(self, _query: summaries.SummaryQuery, _call: Call) -> summaries.SummaryPage:
        raise Refused("this build has no summaries", Kind.NOT_POSSIBLE)

    async def get_overview(self, _request: summaries.GetOverviewRequest, _call: Call) -> summaries.Overview:
        raise Refused("this build has no summaries", Kind.NOT_POSSIBLE)

    async def watch(self, _request: summaries.WatchRequest, _call: Call, _send: Send) -> None:
        raise Refused("this build has no summaries", Kind.NOT_POSSIBLE)
