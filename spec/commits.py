"""Describes a deploy that replaces a commit with an older one. The leader compares dates; the client asks Git."""

from __future__ import annotations

from proto.releases_pb2 import GitCommit, Loss


def commit_loss(before: GitCommit, after: GitCommit) -> Loss:
    """Returns the Loss that warns of replacing the commit `before` with the older `after`."""
    message = f"commit {after.id[:7]} is older than {before.id[:7]} ({before.subject}), which it replaces"
    return Loss(kind=Loss.KIND_COMMIT, name=before.id, message=message)
