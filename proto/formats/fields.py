"""Answers questions about the fields of protobuf messages."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from google._upb._message import FieldDescriptor as NativeField
    from google.protobuf.descriptor import FieldDescriptor


def is_map(field: FieldDescriptor | NativeField) -> bool:
    return field.message_type is not None and bool(field.message_type.GetOptions().map_entry)
