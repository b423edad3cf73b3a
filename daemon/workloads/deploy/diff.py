"""Describes the differences between two versions of a service. Pure."""

from __future__ import annotations

from copy import deepcopy

from daemon.state.services import task_relevant_spec
from daemon.state.variables import variable_changes
from proto import objects_pb2 as objects
from spec.service import SERVICE


def spec_changes(before: objects.ServiceSpec, after: objects.ServiceSpec) -> tuple[list[str], list[str]]:
    """Returns the changes that need new tasks, and those that apply without replacing tasks.

    As in Compose, a different pull policy does not count as a change, since `deploy --pull` sets it too.
    """
    if before.container.pull_policy != after.container.pull_policy:
        before = deepcopy(before)
        before.container.pull_policy = after.container.pull_policy
    if before == after:
        return [], []
    changes_by_needs_restart = SERVICE.all_changes(before, after)
    reasons = changes_by_needs_restart[True]
    in_place_changes = changes_by_needs_restart[False]
    if before.http.port != after.http.port:
        reasons.append(f"serves HTTP on port {after.http.port}" if after.http.port else "serves no HTTP")
    for kind in ("networks", "volumes"):
        old_ids = getattr(before, f"external_{kind}")
        new_ids = getattr(after, f"external_{kind}")
        if not (old_ids or new_ids):
            continue
        moved = sorted(name for name in old_ids.keys() | new_ids.keys() if old_ids.get(name) != new_ids.get(name))
        reasons += [f"{kind[:-1]} {name} now belongs to another app" for name in moved]
    if reasons or task_relevant_spec(before) == task_relevant_spec(after):  # checked last: it copies both specs
        return reasons, in_place_changes
    return ["its settings changed"], in_place_changes


def outline_of(before: objects.ServiceSpec, after: objects.ServiceSpec) -> list[str]:
    """Names the keys and variables that differ between two decrypted specs.

    It quotes no value, since any may be a password.
    """
    keys = (key for key in SERVICE.changed_keys(before, after) if key not in ("environment", "pull_policy"))
    return [*(f"{key} changed" for key in keys), *variable_changes(before, after)]


def image_change(before: objects.ServiceSpec, before_digest: str, after: objects.ServiceSpec, digest: str) -> list[str]:
    """Returns the reason for new tasks if the image has the same name and other content."""
    if before.container.image != after.container.image or before_digest in ("", digest):
        return []
    return [f"image content changed ({_short(before_digest)} -> {_short(digest)})"]


def _short(digest: str) -> str:
    return digest.removeprefix("sha256:")[:12] or "none"
