"""Waits for a release to finish, and reports which versions are running if it fails.

A release is a numbered version of an app. The verdict is the leader's decision on it: done, failed, or still in
progress (STATE_GOING). Unproven services belong to an earlier release that is still in progress. EXIT_OVERTAKEN means
that somebody else changed the app during the wait.
"""

from __future__ import annotations

import secrets
from dataclasses import replace
from typing import TextIO

from cli.printing import output
from cli.printing.releases import describe_running, rollback_notes
from cli.progress.live import Live
from cli.progress.rollouts import FollowedRollout, ServicesFailed
from cli.progress.waiting import Wait
from connection.cluster import Cluster
from connection.failure import (
    EXIT_INTERRUPTED,
    EXIT_OK,
    EXIT_OVERTAKEN,
    EXIT_REMOVED,
    EXIT_ROLLED_BACK,
    EXIT_TASKS_FAILED,
    EXIT_TIMED_OUT,
    CommandFailed,
)
from connection.plain_text import escape_controls
from proto import control_pb2
from proto.releases_pb2 import ListReleasesReply, ListReleasesRequest, Release, RollBackAppRequest

_FAILURES = (EXIT_TASKS_FAILED, EXIT_ROLLED_BACK)


def list_releases(cluster: Cluster, app: str) -> ListReleasesReply:
    reply: ListReleasesReply = cluster.read(f"list the releases of {app}").ListReleases(ListReleasesRequest(app=app))
    return reply


def follow_deploy(
    cluster: Cluster,
    rollout: FollowedRollout,
    reply: control_pb2.DeployAppReply,
    timeout_ms: int,
    stream: TextIO,
    success_text: str,
    rolls_back: bool,
) -> int:
    """Waits for a deploy with `FollowedRollout.follow`, and then prints the app's URLs.

    `rolls_back` means that the app has `on_failure: rollback`, so the deploy is done only when the cluster has declared
    the release successful or failed.
    """
    app = reply.app.meta.name
    number = reply.app.release
    rolls_back = rolls_back and bool(rollout.changed or rollout.unproven or reply.verdict.state == Release.STATE_GOING)
    if rolls_back:  # a leader before 0.17.0 gives no verdict
        rollout = replace(rollout, confirm=lambda wait: _wait_for_verdict(wait, rollout, number))
    try:
        code = rollout.follow(cluster, timeout_ms, Live(stream), success_text)
    except CommandFailed as failure:
        if rolls_back and failure.exit_code == EXIT_TIMED_OUT:
            message = f"{failure.message}\nThe cluster goes on, and rolls release {number} back if it fails."
            raise CommandFailed(failure.operation, message, EXIT_TIMED_OUT) from None
        if not number or failure.exit_code not in (*_FAILURES, EXIT_OVERTAKEN, EXIT_REMOVED):
            raise
        try:
            listing = list_releases(cluster, app)
        except CommandFailed:
            raise failure from None
        this_release = next((release for release in listing.releases if release.number == number), Release())
        if (
            rolls_back
            and this_release.rolled_back
            and this_release.state == Release.STATE_FAILED
            and failure.exit_code not in _FAILURES
        ):
            # The cluster noticed the failure before this command did, and its rollback looked like another deploy.
            failure = CommandFailed(failure.operation, this_release.message, EXIT_TASKS_FAILED)
        if failure.exit_code not in _FAILURES or _is_unrelated_failure(failure, this_release):
            raise
        was_rolled_back = (
            this_release.rolled_back
            and this_release.state == Release.STATE_FAILED
            and listing.app.release == number + 1
        )
        if was_rolled_back or (rolls_back and (listing.previous or this_release.rolled_back)):
            return _roll_back(cluster, app, number, failure, timeout_ms, stream)
        raise _with_versions(failure, listing, number) from None
    if code == EXIT_OK:
        for url in reply.urls:
            print(f"  {escape_controls(url)}", file=stream)
    return code


def follow_rollback(cluster: Cluster, reply: control_pb2.DeployAppReply, timeout_ms: int, stream: TextIO) -> int:
    """Waits for a rollback with `FollowedRollout.follow`."""
    app = reply.app.meta.name
    tasks = control_pb2.ListTasksRequest(app=app, all=True)
    changed_services = {
        change.service for change in reply.plan.changes if change.action != control_pb2.ServiceChange.UNCHANGED
    }
    rollout = FollowedRollout(
        f"rollback {app}",
        tasks,
        reply.revision,
        changed_services,
        generation=reply.app.generation,
        verdict=reply.verdict,
    )
    return rollout.follow(cluster, timeout_ms, Live(stream), f"Rolled back {app} to release {reply.back_to}")


def _is_unrelated_failure(failure: CommandFailed, release: Release) -> bool:
    """Returns whether the release changed none of the failing services, so that a rollback would not help."""
    only_unchanged_failed = isinstance(failure, ServicesFailed) and not set(release.changed).intersection(
        failure.services
    )
    return only_unchanged_failed and release.state != Release.STATE_FAILED


def _wait_for_verdict(wait: Wait, rollout: FollowedRollout, number: int) -> None:
    """Waits for the leader's verdict on the release. Raises CommandFailed unless it succeeded."""
    app = rollout.request.app
    for listing in wait.poll(lambda: list_releases(wait.cluster, app)):
        this_release = next((release for release in listing.releases if release.number == number), Release())
        if this_release.state == Release.STATE_DONE:
            return
        if this_release.state == Release.STATE_FAILED:
            raise CommandFailed(rollout.operation, escape_controls(this_release.message), EXIT_TASKS_FAILED)
        if this_release.state != Release.STATE_GOING:
            raise CommandFailed(rollout.operation, f"{app} was changed in the meantime", EXIT_OVERTAKEN)


def _roll_back(cluster: Cluster, app: str, number: int, failure: CommandFailed, timeout_ms: int, stream: TextIO) -> int:
    """Rolls back a failed release and waits for that. The cluster may have begun the rollback already.

    Always raises CommandFailed, unless the user interrupts the wait.
    """
    request = RollBackAppRequest(app=app, failed_release=number, failure=failure.message)
    request.request_id = secrets.token_hex(13)
    try:
        reply = cluster.ask(f"rollback {app}", repeatable=True).RollBackApp(request)
        print(f"Release {number} has failed. Rolling back {app} to release {reply.back_to}.", file=stream)
        print("\n".join(rollback_notes(reply)), file=stream)
        for warning in reply.plan.warnings:
            output.warn(warning)
        if follow_rollback(cluster, reply, timeout_ms, stream) != EXIT_OK:
            return EXIT_INTERRUPTED
    except CommandFailed as rollback_failure:
        message = f"{failure.message}\nThe rollback did not succeed: {rollback_failure.message}"
        raise CommandFailed(failure.operation, message, EXIT_TASKS_FAILED) from None
    message = f"{failure.message}\nAll services are back on release {reply.back_to}."
    raise CommandFailed(failure.operation, message, EXIT_ROLLED_BACK)


def _with_versions(failure: CommandFailed, listing: ListReleasesReply, number: int) -> CommandFailed:
    if len(listing.releases) < 2:
        return failure
    lines = [failure.message, *(f"{line[0].upper()}{line[1:]}." for line in describe_running(listing))]
    if listing.previous and listing.app.release == number:
        lines.append(
            f"To take all services back to release {listing.previous}: fairway rollback {listing.app.meta.name}"
        )
    return CommandFailed(failure.operation, "\n".join(lines), failure.exit_code)
