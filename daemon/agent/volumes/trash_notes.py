"""Creates notes: the records of origin and cause that a host stores with data that it moves to the trash."""

from __future__ import annotations

from daemon.node.ids import new_id
from proto.objects_pb2 import Volume
from proto.process import clock
from proto.storage_pb2 import FoundVolume, Trashed
from spec.volumes.trash import removal_id, whole_entry


def new_note(cause: Trashed.Cause.ValueType, origin: Volume | str, trash_id: str = "") -> FoundVolume:
    """Returns the note for data of a volume, or of the volume with that id."""
    note = FoundVolume(id=new_id())
    note.trash.CopyFrom(Trashed(id=trash_id or removal_id(note.id), cause=cause, since_unix_ms=clock.unix_ms()))
    if isinstance(origin, str):
        note.origin_id = origin
    else:
        note.origin_id = origin.meta.id
        note.app = origin.app
        note.name = whole_entry(origin).name
    return note
