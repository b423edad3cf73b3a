"""Runs a hook, a program that updates addresses or DNS records at a provider, as root and with a timeout.

The output of a user's program is never shown: it may contain credentials.
"""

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
from spec.cluster_address import BUILTIN_HOOKS

OUTPUT_BYTES_MAX = 16_384
REASON_CHARACTERS_MAX = 300


class HookFailed(Exception):
    """Reports a hook's failure with a message that is safe to show and does not name the program."""


async def run_hook(hook: str, arguments: Sequence[str], variables: Mapping[str, str], seconds_max: float) -> str:
    """Runs an address hook, given as a built-in name or a path, and returns its output. Raises HookFailed."""
    variables = {"PATH": os.environ.get("PATH", os.defpath), **variables}
    if hook not in BUILTIN_HOOKS:
        _check_owner(hook)
        return await run_program([hook], arguments, variables, seconds_max)
    command = python_command("fairway-hook", "daemon.network.addresses.hooks.main", hook)
    return await run_program(command, arguments, variables, seconds_max, output_is_error=True)


async def run_program(
    command: Sequence[str],
    arguments: Sequence[str],
    variables: Mapping[str, str] | None,
    seconds_max: float,
    *,
    output_is_error: bool = False,
) -> str:
    """Runs a program and returns its output. Raises HookFailed.

    With `variables` None it inherits the daemon's environment. With `output_is_error` its output is the failure
    message. On timeout or cancellation it is killed with its children, so that it cannot undo what a later run does.
    """
    devnull = subprocess.DEVNULL
    verb = arguments[0]
    # The output goes to a file, since a pipe would stay open for any process that the hook leaves in the background.
    with open(os.memfd_create("hook"), "w+b") as output:  # noqa: ASYNC230, PTH123
        try:
            process = await trio.lowlevel.open_process(
                [*command, *arguments],
                stdin=devnull,
                stdout=output if variables is not None else devnull,
                stderr=devnull,
                env=variables,
                start_new_session=True,
            )
        except OSError as error:
            raise HookFailed(error.strerror) from None
        try:
            with trio.move_on_after(seconds_max) as timeout:
                await process.wait()
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                with trio.move_on_after(1, shield=True):
                    await process.wait()
        text = os.pread(output.fileno(), OUTPUT_BYTES_MAX, 0).decode(errors="replace")
    if timeout.cancelled_caught:
        raise HookFailed(f"`{verb}` took more than {seconds_max:g} s")
    if process.returncode:
        reason = (
            "".join(character for character in text if character.isprintable())[:REASON_CHARACTERS_MAX]
            if output_is_error
            else ""
        )
        raise HookFailed(reason or f"`{verb}` returned exit status {process.returncode}")
    return text


def _check_owner(program: str) -> None:
    """Refuses a program that non-root users can replace: they would gain root on the voters, and the credentials."""
    program_path = Path(program)
    try:
        for path in (program_path.resolve(strict=True), *program_path.resolve().parents, *program_path.parents):
            status = path.stat()
            writable_by_others = status.st_mode & stat.S_IWOTH or (status.st_mode & stat.S_IWGRP and status.st_gid != 0)
            sticky = stat.S_ISDIR(status.st_mode) and status.st_mode & stat.S_ISVTX
            if status.st_uid not in (0, os.geteuid()) or (writable_by_others and not sticky):
                raise HookFailed(f"users other than root can change {path}")
    except OSError as error:
        raise HookFailed(error.strerror) from None
    except RuntimeError:
        raise HookFailed("its symbolic links form a loop") from None
