"""Polls the leader for its verdict on a release (a numbered version of an app): whether it has succeeded or failed."""

from __future__ import annotations

import math
import time

from cli.regions import is_not_found
from connection.cluster import Cluster
from connection.failure import EXIT_TIMED_OUT, EXIT_UNREACHABLE, CommandFailed
from proto.faults_pb2 import CheckServingRequest
from proto.releases_pb2 import Release

POLL_S = 2.0  # the interval while the tasks look neither done nor failed


class Verdict:
    """Holds the leader's latest verdict: whether a release has succeeded, failed or is in progress (STATE_GOING).

    If `release` has no state, the leader gives no verdict and the client must decide for itself.
    """

    def __init__(self, cluster: Cluster, app: str, first: Release) -> None:
        self.release = first
        self.revision = 0  # the store's revision in the latest reply
        self._cluster = cluster
        self._request = CheckServingRequest(app=app, release=first.number)
        self._was_in_progress = first.state == Release.STATE_GOING  # false if the deploy changed nothing
        self._polled_s = -math.inf

    @property
    def has_succeeded(self) -> bool:
        return self._was_in_progress and self.release.state == Release.STATE_DONE

    @property
    def has_failed(self) -> bool:
        return self._was_in_progress and self.release.state == Release.STATE_FAILED

    @property
    def allows_success(self) -> bool:
        return self.release.state not in (Release.STATE_GOING, Release.STATE_FAILED)

    @property
    def accepts_ready_at_timeout(self) -> bool:
        """Returns whether ready tasks count as success at a timeout.

        The leader waits a while for a task that might run to completion. That delay must not fail a script that deploys
        a long-running background process.
        """
        return self.release.state == Release.STATE_GOING and not self.release.roll_back_on_failure

    def decides(self, service: str) -> bool:
        """Returns whether the leader, rather than the client, decides when this service has failed."""
        return self.release.state == Release.STATE_GOING and service in self.release.changed

    def poll(self, *, now: bool) -> None:
        """Asks the leader again if it has not decided yet: at most every POLL_S, or at once with `now`."""
        if self.allows_success or self.has_failed or not (now or time.monotonic() >= self._polled_s + POLL_S):
            return
        self._polled_s = time.monotonic()
        try:
            reply = self._cluster.read(f"check {self._request.app}").CheckServing(self._request)
        except CommandFailed as failure:
            if failure.exit_code in (EXIT_UNREACHABLE, EXIT_TIMED_OUT) or is_not_found(failure):
                return  # the caller's watch on tasks detects a long outage or a removed app
            raise
        self.release = reply.verdict
        self.revision = reply.revision
