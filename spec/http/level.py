"""Which keys of `x-fairway.http` a host or leader below feature level 7 would ignore. Pure."""

from __future__ import annotations

from google.protobuf.message import Message

from proto.http_pb2 import Http

FIRST_NEW_FIELD = 40  # in every message of proto/http.proto


def has_new_keys(message: Message) -> bool:
    """Of an Http, or a part of one."""
    for field, value in message.ListFields():
        if field.number >= FIRST_NEW_FIELD:
            return True
        kind = field.message_type
        is_part = kind is not None and kind.file is Http.DESCRIPTOR.file and not kind.GetOptions().map_entry
        if is_part and any(map(has_new_keys, [value] if isinstance(value, Message) else value)):
            return True
    return False
