"""Defines `x-fairway.secret_environment`, which sets environment variables from secrets.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `at` is the key being checked, and
collects its errors.
"""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import quote

from proto import objects_pb2 as objects
from spec.container import variable_problem, variable_value_problem
from spec.kinds import Custom, Pairs, pairs
from spec.problems import KeyPath
from spec.table import Field

PLACEHOLDER = re.compile(r"\{([A-Za-z0-9][\w.-]*)\}")  # the name of a secret within a longer value


def variable_from(mount: objects.FileMount, content: bytes) -> str:
    """Returns the variable's value: the secret's content between the mount's `prefix` and `suffix`.

    Strips the BOM and the final line break that editors add. Raises ValueError, which never shows the content.
    """
    try:
        text = content.decode("utf-8-sig").removesuffix("\n").removesuffix("\r")
    except UnicodeDecodeError:
        raise ValueError("it is not text in UTF-8") from None
    if not text:
        raise ValueError("it is empty")
    is_in_url = "://" in re.split(r"\s", mount.prefix)[-1]
    text = mount.prefix + (quote(text, safe="") if is_in_url else text) + mount.suffix
    if problem := variable_value_problem(text):
        raise ValueError(f"it {problem}")
    return text


def _read_secret_environment(value: Any, spec: objects.ServiceSpec, at: KeyPath) -> None:
    for key_path, variable, text in pairs(value, at):
        if not variable or not text:
            key_path.refuse("needs the name of a variable and that of a secret")
            continue
        parts = PLACEHOLDER.split(text)
        if len(parts) > 3:
            key_path.refuse("names several secrets; a variable can have one")
            continue
        file = spec.container.files.add(kind=objects.FILE_KIND_SECRET, variable=variable)
        file.prefix, file.name, file.suffix = parts if len(parts) == 3 else ("", text, "")
        at.findings.files.append((key_path.path, file))


def check_secret_variables(container: objects.ContainerSpec, service: KeyPath) -> None:
    at = service.below(SECRET_VARIABLES.path)
    seen = set()
    for file in container.files:
        if not (variable := file.variable):
            continue
        if problem := variable_problem(variable):
            at[variable].refuse(problem)
        elif file.kind != objects.FILE_KIND_SECRET or file.target:
            at[variable].refuse("must name a secret, without a target")
        elif problem := variable_value_problem(file.prefix + file.suffix):
            at[variable].refuse(problem)
        elif variable in container.environment or variable in seen:
            at[variable].refuse("is also set in environment or an env_file; keep one of the two")
        seen.add(variable)


SECRET_VARIABLES = Field(
    "x-fairway.secret_environment",
    "",
    Custom(_read_secret_environment, schema=Pairs.schema),
    "Variables, each with the [secret](secrets.md#secrets-as-variables) that has its value",
)
