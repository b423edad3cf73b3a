"""Formats releases, the numbered versions of an app, for display. Pure."""

from __future__ import annotations

from proto import control_pb2
from proto.releases_pb2 import ListReleasesReply, Release
from spec.formatting import names_text

COMMIT_CHARACTERS = 7
SERVICES_NAMED_MAX = 12  # in the sentence on one release; more are only counted
_STATES = {
    Release.STATE_GOING: "rolling out",
    Release.STATE_FAILED: "failed",
    Release.STATE_UNFINISHED: "unfinished",
}


def format_state(release: Release, current: int) -> str:
    """Formats a release's state, such as "current", "replaced", "current, failed" or "failed, rolled back"."""
    parts = ["current" * (release.number == current), _STATES.get(release.state), "rolled back" * release.rolled_back]
    return ", ".join(filter(None, parts)) or "replaced"


def format_commit(release: Release) -> str:
    commit = release.commit
    return commit.id[:COMMIT_CHARACTERS] + " (modified)" * commit.modified + " (not built)" * commit.not_built


def describe_change(release: Release) -> str:
    """Describes a release: the release that it restored or took its images from, and its commit or changed services."""
    source = release.images_from
    origin = (
        f"back to {release.back_to}" if release.back_to else f"from {source.app}:{source.number}" * bool(source.app)
    )
    return ": ".join(filter(None, (origin, release.commit.subject))) or ", ".join(release.changed)


def describe_running(listing: ListReleasesReply) -> list[str]:
    """Returns a sentence for each release that tasks run, newest first."""
    services: dict[int, list[str]] = {}
    for entry in listing.services:
        for number in entry.numbers:
            services.setdefault(number, []).append(entry.service)
    return [
        f"on {f'release {number}' if number else 'a version that no release has'}: "
        + names_text(names, "services", SERVICES_NAMED_MAX)
        for number, names in sorted(services.items(), reverse=True)
    ]


def rollback_notes(reply: control_pb2.DeployAppReply) -> list[str]:
    notes = ["Data are not rolled back: volumes stay as they are."]
    if skipped_services := list(reply.plan.services_skipped):
        notes.append(f"Not run again: {names_text(skipped_services, 'services')}.")
    return notes
