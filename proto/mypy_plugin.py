"""Makes mypy report `task.spec` in code that reads tasks from the Raft store, where that field is mostly empty."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import cache
from pathlib import Path

from mypy.plugin import AttributeContext, Plugin
from mypy.types import Type

CHECKED = ("daemon/", "raft/")
# Code in these paths gets its tasks from the leader, which fills in the spec. A module there that imports the store is
# checked anyway.
EXEMPT = (
    "daemon/agent/",
    "daemon/server/api/host/tasks.py",
    "daemon/node/host/",
)


class TaskSpecPlugin(Plugin):
    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        return _report if fullname == "proto.objects_pb2.Task.spec" else None


def _report(context: AttributeContext) -> Type:
    if _reads_the_store(os.path.relpath(context.api.path)):  # it is absolute for a module that is only imported
        context.api.fail("A stored task only refers to its spec: use spec_of(task)", context.context)
    return context.default_attr_type


@cache
def _reads_the_store(path: str) -> bool:
    if path.startswith(EXEMPT):
        return "from raft.store import" in Path(path).read_text()
    return path.startswith(CHECKED)


def plugin(_version: str) -> type[Plugin]:
    return TaskSpecPlugin
