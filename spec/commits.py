"""Describes a deploy that replaces an app's Git commit with an older one.

The leader detects this by the commits' dates, and the client by asking Git.
"""

from __future__ import annotations

from proto.releases_pb2 import GitCommit, Loss


def commit_loss(before: GitCommit, after: GitCommit) -> Loss:
    """Returns a `Loss`, a warning about what a deploy would undo: the older commit `after` replaces `before`."""
    message = f"commit {after.id[:7]} is older than {before.id[:7]} ({before.subject}), which it replaces"
    return Loss(kind=Loss.KIND_COMMIT, name=before.id, message=message)
