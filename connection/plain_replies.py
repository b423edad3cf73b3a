"""Escapes terminal control sequences in API replies.

This is separate from plain_text.py, which every command loads, because it imports protobuf.
"""

from __future__ import annotations

from copy import deepcopy
from typing import TypeVar

from google.protobuf.message import Message

from connection.plain_text import escape_controls
from proto.formats.fields import is_map

M = TypeVar("M")


def without_colours(message: M) -> M:
    """Returns the message with strings escaped, so that they cannot imitate our colours. Bytes fields are unchanged."""
    if isinstance(message, Message) and b"\x1b[" in message.SerializeToString():
        escaped = deepcopy(message)
        _escape_strings(escaped)
        return escaped
    return message


def _escape_strings(message: Message) -> None:
    for field, value in message.ListFields():
        if is_map(field):
            for key in list(value):
                if isinstance(value[key], str):
                    value[key] = escape_controls(value[key])
                elif isinstance(value[key], Message):
                    _escape_strings(value[key])
        elif field.message_type is not None:
            for item in value if field.is_repeated else [value]:
                _escape_strings(item)
        elif field.type == field.TYPE_STRING:
            if field.is_repeated:
                value[:] = [escape_controls(item) for item in value]
            else:
                setattr(message, field.name, escape_controls(value))
