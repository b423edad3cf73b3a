"""Derives an exec process's OCI specification from the container's main process. Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from runtime.errors import InvalidRequest
from runtime.images.users import ProcessUser
from runtime.oci import build as oci_spec


def for_exec(
    main_process: Mapping[str, Any],
    command: Sequence[str],
    environment: Mapping[str, str],
    user: ProcessUser | None,
    working_dir: str,
    tty: bool,
    *,
    keeps_home: bool = False,
) -> dict[str, Any]:
    """Copies the main process's settings and applies the given overrides.

    `keeps_home` means that the image or service has set HOME, which then applies to every user.
    """
    if not command:
        raise InvalidRequest("no command was given")
    process = dict(main_process)  # a shallow copy suffices, since values are replaced and never mutated
    process["args"] = list(command)
    process["terminal"] = tty
    process.pop("consoleSize", None)
    merged = dict(line.split("=", 1) for line in process.get("env", []))
    if tty:
        merged.setdefault("TERM", "xterm")
    if user is not None:
        process["user"] = oci_spec.user_entry(user)
        process["capabilities"] = oci_spec.capability_sets(process["capabilities"]["bounding"], user.uid)
        if not keeps_home:
            merged["HOME"] = user.home
    merged |= environment
    if any(not name or "=" in name or "\0" in name + value for name, value in merged.items()):
        raise InvalidRequest("environment: a variable's name is not empty and has no = or NUL")
    process["env"] = [f"{name}={value}" for name, value in merged.items()]
    if working_dir:
        process["cwd"] = oci_spec.working_dir(working_dir)
    return process
