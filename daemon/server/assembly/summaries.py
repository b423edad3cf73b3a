"""Events, and the summaries that a page is built from."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from daemon.monitoring.events.gaps import fill_gaps
from daemon.monitoring.summaries.tallies import Tallies
from daemon.server.api.control.events import ControlEvents
from daemon.server.api.control.summaries import ControlSummaries
from daemon.server.api.host.events import EventsApi
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.parts import Parts


def summaries(parts: Parts) -> Iterator[Feature]:
    voter, archive, audit = parts.voter, parts.event_archive, parts.audit_index
    yield Feature(host_handlers=[EventsApi(archive)])
    if voter is not None and archive is not None and audit is not None:
        yield Feature(
            side_loops={
                "events": archive.follow,
                "file of events": archive.write,
                "missed events": partial(fill_gaps, voter, archive),
            },
            control_handlers=[ControlEvents(archive), ControlSummaries(Tallies(voter.store), archive, audit)],
        )
