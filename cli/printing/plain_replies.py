"""Replies whose texts are printed for people: see plain_text.py, which every command loads and this one need not."""

from __future__ import annotations

from copy import deepcopy
from typing import TypeVar

from google.protobuf.message import Message

from cli.printing.plain_text import harmless
from proto.formats.fields import is_map

M = TypeVar("M")


def without_colours(message: M) -> M:
    """`message`, whose texts cannot pass for this program's own colours. Bytes stay as they are."""
    if isinstance(message, Message) and b"\x1b[" in message.SerializeToString():
        changed = deepcopy(message)
        _clean(changed)
        return changed
    return message


def _clean(message: Message) -> None:
    for field, value in message.ListFields():
        if is_map(field):
            for key in list(value):
                if isinstance(value[key], str):
                    value[key] = harmless(value[key])
                elif isinstance(value[key], Message):
                    _clean(value[key])
        elif field.message_type is not None:
            for each in value if field.is_repeated else [value]:
                _clean(each)
        elif field.type == field.TYPE_STRING:
            if field.is_repeated:
                value[:] = [harmless(each) for each in value]
            else:
                setattr(message, field.name, harmless(value))
