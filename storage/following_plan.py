"""What newer files of a project do to a volume that began with earlier ones. Pure.

As dpkg treats configuration files: what the app has not changed follows the project, what it has changed stays, and
where both have changed a file it is named. Three trees decide: what was shipped last, what is there now, and what is
shipped now.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from proto.shipped_pb2 import KeptFile, ShippedEntry, ShippedTree

Entries = Mapping[bytes, ShippedEntry]
_REWRITING = "rewriting"  # as the digest of a tree, and as the content of a file that may be half written


@dataclass
class Update:
    """Removals come first, the deepest before what they are in; then writes, folders before what is in them."""

    remove: list[ShippedEntry] = field(default_factory=list)
    write: list[ShippedEntry] = field(default_factory=list)
    rewrite: list[ShippedEntry] = field(default_factory=list)  # files that must keep their inode
    kept: list[KeptFile] = field(default_factory=list)


def entries_of(tree: ShippedTree) -> dict[bytes, ShippedEntry]:
    """By path, without the root."""
    return {entry.path: entry for entry in tree.entries if entry.path}


def plan_update(before: Entries, present: Entries, after: Entries) -> Update:
    """`present`: what there is now at the paths of the two others; a kind that is none of theirs is unspecified."""
    update = Update()
    closed: set[bytes] = set()  # folders of the project that are none in the volume, and stay so
    for path in sorted(before.keys() | after.keys()):
        old, here, new = before.get(path), present.get(path), after.get(path)
        if old is not None and here is not None and old.content == _REWRITING.encode() and old.kind == here.kind:
            old = here  # it is not the app that has changed it
        if any(above in closed for above in _above(path)):
            if new is not None and (old is None or not same(old, new)):
                update.kept.append(KeptFile(path=path, reason=KeptFile.REASON_REMOVED_BY_APP))
            continue
        if new is None:
            if here is not None and old is not None:
                _remove(update, old, here)
            continue
        kept = _write(update, old, here, new)
        if kept and new.kind == ShippedEntry.KIND_FOLDER:
            closed.add(path)
    update.remove.sort(key=lambda entry: entry.path, reverse=True)
    return update


def sparing(update: Update, mounted: Collection[bytes]) -> Update:
    """The update without removing or replacing these paths, which exist, and the folders above them."""
    pinned = {*mounted, *(above for path in mounted for above in _above(path))}
    staying = {entry.path for entry in update.remove} & pinned
    result = Update([entry for entry in update.remove if entry.path not in staying], kept=[*update.kept])
    for entry in update.write:
        if entry.path in staying or (entry.path in pinned and entry.kind == ShippedEntry.KIND_LINK):
            result.kept.append(KeptFile(path=entry.path, reason=KeptFile.REASON_CHANGED))
        elif entry.path in pinned and entry.kind == ShippedEntry.KIND_FILE:
            result.rewrite.append(entry)
        else:
            result.write.append(entry)
    return result


def while_rewriting(before: ShippedTree, files: Iterable[ShippedEntry]) -> ShippedTree:
    """The record that lets the next update repair these files if this one is interrupted."""
    marked = {each.path: ShippedEntry(path=each.path, kind=each.kind, content=_REWRITING.encode()) for each in files}
    return ShippedTree(digest=_REWRITING, entries=[marked.get(entry.path, entry) for entry in before.entries])


def _remove(update: Update, old: ShippedEntry, here: ShippedEntry) -> None:
    if same(old, here):
        update.remove.append(old)
    else:
        update.kept.append(KeptFile(path=old.path, reason=KeptFile.REASON_REMOVED_BY_PROJECT))


def _write(update: Update, old: ShippedEntry | None, here: ShippedEntry | None, new: ShippedEntry) -> bool:
    """Whether the volume keeps something else than the project has at a path."""
    if here is not None and same(here, new):
        if old is not None and here.mode == old.mode != new.mode:
            update.write.append(with_attributes(new, here, new.mode))
        return False
    if old is None and here is None:
        update.write.append(new)
        return False
    if old is not None and here is not None and same(old, here):
        if old.kind != new.kind:
            update.remove.append(old)
            update.write.append(new)
        else:
            update.write.append(with_attributes(new, here, new.mode if here.mode == old.mode else here.mode))
        return False
    if old is None or not same(old, new):
        reason = KeptFile.REASON_ADDED if old is None else KeptFile.REASON_CHANGED
        reason = KeptFile.REASON_REMOVED_BY_APP if here is None else reason
        update.kept.append(KeptFile(path=new.path, reason=reason))
    return True


def same(one: ShippedEntry, other: ShippedEntry) -> bool:
    """By what is in them: apps give files other owners as they start."""
    return one.kind == other.kind and one.content == other.content


def with_attributes(entry: ShippedEntry, here: ShippedEntry, mode: int) -> ShippedEntry:
    """With the owner that it has, and `mode`."""
    return ShippedEntry(path=entry.path, kind=entry.kind, content=entry.content, mode=mode, uid=here.uid, gid=here.gid)


def _above(path: bytes) -> Iterable[bytes]:
    parts = path.split(b"/")
    return (b"/".join(parts[:count]) for count in range(1, len(parts)))
