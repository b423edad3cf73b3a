"""Decodes the leader's message to a host (`HostInstruction`) cheaply, for the simulated hosts of the scale benchmark.

They need only the tasks and images among its items, and thousands of hosts in one process cannot each decode every node
and endpoint. So a private schema declares the repeated field of items as a single message. Protobuf's parser then
merges all items into that one, and Python reads only its tasks and images.
"""

from __future__ import annotations

from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from proto import objects_pb2 as objects
from proto.host_pb2 import HostInstruction, HostItem, HostState

_Field = descriptor_pb2.FieldDescriptorProto
_DECODED_FIELDS = ("task", "image")


def _merged_instruction() -> Any:
    file = descriptor_pb2.FileDescriptorProto(name="merged.proto", syntax="proto3")
    items = file.message_type.add(name="Items")
    for item_field in HostItem.DESCRIPTOR.fields:
        if item_field.type in (_Field.TYPE_MESSAGE, _Field.TYPE_STRING):
            label = _Field.LABEL_REPEATED if item_field.name in _DECODED_FIELDS else _Field.LABEL_OPTIONAL
            items.field.add(name=item_field.name, number=item_field.number, type=_Field.TYPE_BYTES, label=label)
    for name, message_type, field, type_name in (
        ("State", HostState, "put", ".Items"),
        ("All", HostInstruction, "state", ".State"),
    ):
        number = message_type.DESCRIPTOR.fields_by_name[field].number
        file.message_type.add(name=name).field.add(
            name=field, number=number, type=_Field.TYPE_MESSAGE, type_name=type_name
        )
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("All"))


_Merged = _merged_instruction()


def read_instruction(data: bytes) -> HostInstruction:
    merged = _Merged.FromString(data)
    if not merged.state.HasField("put"):
        return HostInstruction.FromString(data)
    tasks = [objects.Task.FromString(encoded) for encoded in merged.state.put.task]
    images = [objects.Image.FromString(encoded) for encoded in merged.state.put.image]
    merged.state.ClearField("put")
    instruction = HostInstruction.FromString(merged.SerializeToString())
    instruction.state.put.extend(HostItem(key=f"task/{task.meta.id}", task=task) for task in tasks)
    instruction.state.put.extend(HostItem(key=f"image/{image.meta.id}", image=image) for image in images)
    return instruction
