"""Tells the user what a deploy does to a volume that follows a local folder, and what it leaves alone."""

from __future__ import annotations

import os
import posixpath
import shlex
from collections import defaultdict
from collections.abc import Iterator, Sequence

from cli.printing import humanize
from cli.shipping.layout import View
from cli.shipping.seeding import Seed
from cli.shipping.selection import DIFFERENCES_MAX
from proto.formats.project_folders import mounted_folder_of
from proto.releases_pb2 import Loss
from proto.shipped_pb2 import KeptFile, ProjectFacts
from spec.formatting import names_text

NAMES_SHOWN = 10
_CONFLICTS = {
    KeptFile.REASON_CHANGED: "which the app and the project have both changed",
    KeptFile.REASON_REMOVED_BY_APP: "removed by the app and changed in the project: it stays removed",
    KeptFile.REASON_REMOVED_BY_PROJECT: "changed by the app and removed from the project",
    KeptFile.REASON_ADDED: "which the app has made, and the project has too",
}


def size_text(file_count: int, size_bytes: int) -> str:
    return f"{humanize.plural(file_count, 'file')}, {humanize.size(size_bytes)}"


def description(seed: Seed) -> str:
    """Describes the volume, for the line of one of its mounts."""
    volume = f"volume {seed.folder.volume}"
    if seed.imported is not None:
        files = [entry for entry in seed.imported[1] if not entry.is_folder]
        size = size_text(len(files), sum(file.size_bytes for file in files))
        return f"{volume} on one host, which begins with what is here ({size}, sent once)"
    if seed.problems:
        return volume
    if seed.record is None and seed.packed is not None:
        size = size_text(seed.packed.file_count, seed.packed.size_bytes)
        return f"{volume} on one host, which begins with what is here ({size})"
    effect = "stays as it is" if seed.packed is None else "is updated"
    if seed.record is None or b"" not in seed.record.written or seed.folder.merges:
        return f"{volume} {effect}"
    return f"{volume} {effect}; the app has written there, so only files that Git tracks follow the project"


def warnings(seed: Seed, app: str) -> Iterator[str]:
    if seed.git == ProjectFacts.GIT_UNKNOWN:
        yield (
            f"Git does not say which files of {seed.folder.written} it tracks, so only those that it tracked before "
            "count as tracked; `git status` there shows why"
        )
    for problem in dict.fromkeys(seed.problems):
        effect = "its host decides later what it updates" if seed.packed is not None else "it gets no new files"
        yield f"volume {seed.folder.volume} cannot be compared now ({problem}); {effect}"
    yield from kept_warnings(seed, app, seed.kept)


def kept_warnings(seed: Seed, app: str, kept: Sequence[KeptFile]) -> Iterator[str]:
    """Names the differences that stay, and what decides them."""
    volume = seed.folder.volume
    yield from conflict_warnings(volume, [file for file in kept if file.reason in _CONFLICTS])
    views = {view.part: view for view in reversed(seed.folder.views)}
    groups = defaultdict[tuple[bytes, int], list[bytes]](list)
    for file in (file for file in kept if file.reason not in _CONFLICTS):
        groups[mounted_folder_of(file.path, views), file.reason].append(file.path)
    for (part, reason), paths in sorted(groups.items()):
        if (view := views.get(part)) is None:  # no service sees these files any more
            continue
        here = posixpath.join(seed.folder.written, _text(part)) if part else seed.folder.written
        relative = sorted({path.removeprefix(part + b"/") if part else path for path in paths})
        if reason == KeptFile.REASON_NOT_REMOVED:
            target = shlex.quote(posixpath.join(view.target, _text(relative[0])))
            yield (
                f"volume {volume} keeps {_names(relative)}, which {here} lacks. To remove a file: "
                f"`fairway exec {app}/{view.service} -- rm {target}`{_removal_by_deploys(seed, view)}"
            )
            continue
        examples = ", ".join(map(_text, relative[: DIFFERENCES_MAX - 1])) + " and more" * (
            len(relative) >= DIFFERENCES_MAX
        )
        differ = f"{here} and volume {volume} differ in {examples}"
        if reason == KeptFile.REASON_DATABASE:
            yield f"{differ}. The app has written there, so its database is left alone"
        elif seed.shipped is not None and seed.shipped.file:
            yield f"{differ}. The app has written to it, so it is left alone"
        elif (seed.git != ProjectFacts.GIT_NONE or not seed.has_files) and not any(
            os.path.lexists(seed.folder.path / os.fsdecode(path)) for path in paths
        ):
            yield f"{differ}, which only the volume has. The app has written there, so nothing is removed"
        else:
            yield (
                f"{differ}. The app has written there, so files that Git does not track are left alone. "
                f"If they are code or configuration and not data, {_how_to_send(seed, view)}"
            )


def _how_to_send(seed: Seed, view: View) -> str:
    """A clone lacks what Git does not track, so a folder that follows it in everything would lose those files."""
    if seed.git == ProjectFacts.GIT_NONE:
        return f"set {_line(view)}"
    return (
        "add them to Git, or overwrite them with `fairway cp`. "
        f"Only if every deployer has them, let deploys replace and remove them: set {_line(view)}"
    )


def rollback_warnings(volume: str, kept: Sequence[KeptFile]) -> Iterator[str]:
    if written := [file.path for file in kept if file.reason != KeptFile.REASON_NOT_REMOVED]:
        yield f"volume {volume} does not go back in {_names(written)}, since the app has written there"
    if lacking := [file.path for file in kept if file.reason == KeptFile.REASON_NOT_REMOVED]:
        yield (
            f"volume {volume} does not go back in {_names(lacking)}, which that release lacks. If a later deploy has "
            "replaced a file, its old version is in the trash; see `fairway trash ls`"
        )


def conflict_warnings(volume: str, kept: Sequence[KeptFile], count: int = 0) -> Iterator[str]:
    """Names the files that both the app and the project have changed. `count` includes those that are not listed."""
    for file in kept[:NAMES_SHOWN]:
        yield f"volume {volume} keeps {_text(file.path)}, {_CONFLICTS.get(file.reason, 'which differs')}"
    if (more := max(count, len(kept)) - NAMES_SHOWN) > 0:
        yield f"volume {volume} keeps {more} more files that the app has changed"


def losses(seed: Seed) -> Iterator[Loss]:
    folder = seed.folder
    view = min(folder.views, key=lambda view: view.part)
    by_verb = (("replaces", False), ("removes", True))
    changes = [
        f"{verb} {_names(paths)}"
        for verb, removed in by_verb
        if (paths := [file.path for file in seed.lost if file.removed == removed])
    ]
    if seed.problems and seed.is_update and _may_have_untracked(seed):
        changes = ["may replace files"]
    if changes:
        advice = "" if seed.problems else ". A folder that holds no data can be mounted with :ro instead"
        message = (
            f"service {view.service}: {folder.written} {' and '.join(changes)} in volume {folder.volume}. Git does not "
            f"have the old ones, so they go to the trash{advice}"
        )
        yield Loss(kind=Loss.KIND_DATA, service=view.service, name=view.target, message=message)


def _may_have_untracked(seed: Seed) -> bool:
    assert seed.packed is not None
    facts = seed.packed.tree.facts
    return facts.merges or facts.git != ProjectFacts.GIT_USED or seed.packed.file_count > len(facts.tracked)


def _removal_by_deploys(seed: Seed, view: View) -> str:
    if seed.folder.merges or not seed.has_files or (seed.record is not None and seed.record.imported):
        return ""
    return f". If the folder holds no data and every deployer has its files, let deploys remove them: set {_line(view)}"


def _line(view: View) -> str:
    """Returns the setting that makes a folder follow the project. `seed` would give an inner one a new volume."""
    return f"`x-fairway: {{mounts: {{{view.target}: {'ship' if view.part else 'seed'}}}}}` in service {view.service}"


def _names(paths: Sequence[bytes]) -> str:
    names = [*map(_text, paths[:NAMES_SHOWN])]
    names += [f"{len(paths) - NAMES_SHOWN} more"] * (len(paths) > NAMES_SHOWN)
    return names_text(names, "files", len(names))


def _text(path: bytes) -> str:
    return path.decode(errors="backslashreplace")
