"""Runs a hook as root, for a bounded time. What a user's program prints is never shown: it may contain credentials."""

from __future__ import annotations

import contextlib
import os
import signal
import stat
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import trio

from proto.process.child_program import python_command
from spec.cluster_address import SHIPPED_HOOKS

OUTPUT_BYTES_MAX = 16_384
REASON_CHARACTERS_MAX = 300


class HookFailed(Exception):
    """Reports a hook's failure with a message that is safe to show and does not name the program."""


async def run_hook(hook: str, arguments: Sequence[str], variables: Mapping[str, str], seconds_max: float) -> str:
    """Runs an address hook, given as a built-in name or a path, and returns its output. Raises HookFailed."""
    variables = {"PATH": os.environ.get("PATH", os.defpath), **variables}
    if hook not in SHIPPED_HOOKS:
        _check_owner(hook)
        return await run_program([hook], arguments, variables, seconds_max)
    command = python_command("fairway-hook", "daemon.network.addresses.hooks.main", hook)
    return await run_program(command, arguments, variables, seconds_max, explains=True)


async def run_program(
    command: Sequence[str],
    arguments: Sequence[str],
    variables: Mapping[str, str] | None,
    seconds_max: float,
    *,
    explains: bool = False,
) -> str:
    """Runs a program and returns its output. Raises HookFailed.

    With `variables` None it inherits the daemon's environment. With `explains` its output is the failure message. On
    timeout or cancellation it is killed with its children, so that it cannot undo what a later run does.
    """
    nothing = subprocess.DEVNULL
    verb = arguments[0]
    # A pipe would keep us waiting for what the hook leaves running in the background.
    with open(os.memfd_create("hook"), "w+b") as output:  # noqa: ASYNC230, PTH123
        try:
            process = await trio.lowlevel.open_process(
                [*command, *arguments],
                stdin=nothing,
                stdout=output if variables is not None else nothing,
                stderr=nothing,
                env=variables,
                start_new_session=True,
            )
        except OSError as error:
            raise HookFailed(error.strerror) from None
        try:
            with trio.move_on_after(seconds_max) as limit:
                await process.wait()
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                with trio.move_on_after(1, shield=True):
                    await process.wait()
        text = os.pread(output.fileno(), OUTPUT_BYTES_MAX, 0).decode(errors="replace")
    if limit.cancelled_caught:
        raise HookFailed(f"`{verb}` took more than {seconds_max:g} s")
    if process.returncode:
        reason = (
            "".join(character for character in text if character.isprintable())[:REASON_CHARACTERS_MAX]
            if explains
            else ""
        )
        raise HookFailed(reason or f"`{verb}` returned exit status {process.returncode}")
    return text


def _check_owner(program: str) -> None:
    """Refuses a program that non-root users can replace: they would gain root on the voters, and the credentials."""
    given = Path(program)
    try:
        for path in (given.resolve(strict=True), *given.resolve().parents, *given.parents):
            found = path.stat()
            shared = found.st_mode & stat.S_IWOTH or (found.st_mode & stat.S_IWGRP and found.st_gid != 0)
            sticky = stat.S_ISDIR(found.st_mode) and found.st_mode & stat.S_ISVTX
            if found.st_uid not in (0, os.geteuid()) or (shared and not sticky):
                raise HookFailed(f"users other than root can change {path}")
    except OSError as error:
        raise HookFailed(error.strerror) from None
    except RuntimeError:
        raise HookFailed("its symbolic links form a loop") from None
