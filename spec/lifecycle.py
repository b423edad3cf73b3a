"""Defines the lifecycle fields: `post_start`, `pre_stop` and `x-fairway.init_tasks`.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Parts` reads a list of mappings. `at`
is the key being checked, and collects its errors.
"""

from __future__ import annotations

from typing import Any

from proto.rules.container_rules import HOOKS_MAX, INIT_TASKS_MAX
from spec.container import Environment, absolute_problem
from spec.kinds import CommandLine, Custom, Flag, Text, command
from spec.problems import KeyPath
from spec.references import reference_problem
from spec.table import Field, Parts, Table


def _read_command(value: Any, hook: Any, at: KeyPath) -> None:
    hook.command.extend(command(value, at))


def _refuse_privileged(value: Any, hook: Any, at: KeyPath) -> None:
    if Flag().parse(value or False):
        at.refuse("is not supported by Fairway (a hook has the rights of its container)")


_PROCESS = (
    Field("user", "user", Text(), "User to run as; by default that of the container"),
    Field(
        "working_dir", "working_dir", Text(rule=absolute_problem), "Working directory; by default that of the container"
    ),
    Field("environment", "environment", Environment(), "Variables in addition to those of the container"),
)
HOOK = Table(
    Field("command", "command", Custom(_read_command, schema=CommandLine.schema), "A process in the container"),
    *_PROCESS,
    Field("privileged", "", Custom(_refuse_privileged, schema=Flag.schema)),
)
INIT_TASK = Table(
    Field("image", "image", Text(rule=reference_problem), "Image to run; by default that of the service"),
    Field("entrypoint", "entrypoint", CommandLine(), "Replaces the entrypoint of the image"),
    Field("command", "command", CommandLine(), "Replaces the command of the image"),
    *_PROCESS,
)


class _Hooks(Parts):
    def check(self, value: Any, at: KeyPath) -> None:
        for index, hook in enumerate(value):
            if not any(hook.command):
                at[index].refuse("has no command")
        super().check(value, at)


class _InitTasks(Parts):
    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        tasks = value if isinstance(value, list) else ()
        for index, task in enumerate(tasks):
            if isinstance(task, dict) and not any(map(task.get, ("image", "command", "entrypoint"))):
                at[index].refuse("needs an image or a command; without them it would be the service itself")
        super().fill(value, message, name, at)


LIFECYCLE = (
    Field(
        "x-fairway.init_tasks",
        "container.init_tasks",
        _InitTasks(INIT_TASK, count_max=INIT_TASKS_MAX, what="init tasks"),
        "[Init tasks](hooks-and-sidecars.md#init-tasks) that run before each task",
    ),
    Field(
        "post_start",
        "container.post_start",
        _Hooks(HOOK, count_max=HOOKS_MAX, what="hooks"),
        "[Commands](hooks-and-sidecars.md#hooks) to run after the container starts",
        label="post_start hooks",
    ),
    Field(
        "pre_stop",
        "container.pre_stop",
        _Hooks(HOOK, count_max=HOOKS_MAX, what="hooks"),
        "[Commands](hooks-and-sidecars.md#hooks) to run before the container stops",
        label="pre_stop hooks",
    ),
)
