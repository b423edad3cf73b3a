"""Runs restic once. Secrets reach it through the environment and in-memory files, never as arguments."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import trio

from proto.data_backups_pb2 import BackupAccess
from proto.process.background_loops import innermost
from spec.volumes.backups import secrets_of
from storage.errors import StorageFailure
from storage.restic import workspace

MISSING = "restic is not installed: apt-get install restic"
INCOMPLETE = 3  # exit code
_LOCKED = 11  # exit code
LINE_BYTES_MAX = 1 << 20
ERRORS_MAX = 10_000  # per-file errors that are examined
STDERR_LINES_MAX = 20
MESSAGE_CHARACTERS_MAX = 300
PIPE_BYTES = 1 << 20
STOP_S_MAX = 15.0
_GUARD = Path(__file__).with_name("guard.py")  # runs restic, and stops it when the `lifeline` pipe from here closes
_SSH_PREFIX = "subprocess "  # restic's prefix for the output of ssh
_ID = re.compile(rb"\b[0-9a-f]{64}\b")
_GO_STACK_FRAME = re.compile(rb"\t\S+\.(go|s):\d+|(main|runtime|[\w.]+\.(com|org)/[\w./-]+)\.[\w.(*)]+")
_PROXIES = ("http_proxy", "https_proxy", "no_proxy")

Write = Callable[[bytes], Awaitable[None]]
Feed = Callable[[Write], Awaitable[None]]  # produces restic's standard input


class ResticFailure(StorageFailure):
    """Reports a failed run of restic.

    `locked` means that another process holds or has left a repository lock. `ids` are the object ids in restic's
    output.
    """

    def __init__(self, message: str, locked: bool = False, ids: Collection[str] = ()) -> None:
        super().__init__(message)
        self.locked = locked
        self.ids = ids


@dataclass
class Outcome:
    """Collects what restic has written to standard error, and how it ended."""

    code: int = 0
    errors: list[dict[str, Any]] = field(default_factory=list)  # JSON reports of files that it could not read or write
    errors_dropped: bool = False  # there were more than ERRORS_MAX
    first_error: str = ""  # the first error message
    stderr_lines: list[str] = field(default_factory=list)  # the last lines of standard error, without the JSON reports
    ssh_message: str = ""  # the last line of ssh's log
    ids: set[str] = field(default_factory=set)  # object ids in the output, up to about ERRORS_MAX
    error_seen: trio.Event = field(default_factory=trio.Event)  # set at the first error message

    async def hear(self, line: bytes) -> None:
        """Records one line of restic's standard error."""
        if _GO_STACK_FRAME.fullmatch(line):
            return
        if len(self.ids) < ERRORS_MAX:
            self.ids.update(match.decode() for match in _ID.findall(line))
        report = parse_json_line(line)
        if report.get("message_type") == "error":
            self.errors_dropped = len(self.errors) >= ERRORS_MAX
            if not self.errors_dropped:
                self.errors.append(report)
            cause = report.get("error")
            text = str(cause.get("message", "")) if isinstance(cause, dict) else ""
        elif text := str(report.get("message") or line.decode(errors="replace")).strip():
            self.stderr_lines = [*self.stderr_lines[-STDERR_LINES_MAX:], text]
        if text and not self.first_error and not text.startswith(_SSH_PREFIX):
            self.first_error = text
            self.error_seen.set()

    def read_ssh_log(self, path: str) -> None:
        """Reads the last line of ssh's log file, because restic may exit before it relays why ssh failed."""
        with Path(path).open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - MESSAGE_CHARACTERS_MAX))
            self.ssh_message = log.read().decode(errors="replace").strip().rpartition("\n")[2]

    def failure(self, access: BackupAccess, with_first: bool = False) -> ResticFailure:
        """Builds a redacted error. `with_first` adds the first message, for commands that end with only a count."""
        fatal = [line for line in self.stderr_lines if line.startswith(("Fatal:", "unable to", "error:"))]
        ssh = (
            [self.ssh_message]
            if self.ssh_message
            else [line for line in self.stderr_lines if line.startswith(_SSH_PREFIX)]
        )
        text = "; ".join([*ssh[-1:], *(fatal or self.stderr_lines)[-1:]]) or f"it ended with exit code {self.code}"
        if with_first and self.first_error not in text:
            text += f"; the first: {self.first_error}"
        for secret in secrets_of(access):
            text = text.replace(secret, "***")
        text = "".join(char for char in text.replace("Fatal: ", "") if char.isprintable())
        if len(text) > MESSAGE_CHARACTERS_MAX:  # the cause comes last
            text = f"{text[: MESSAGE_CHARACTERS_MAX // 3]} ... {text[-MESSAGE_CHARACTERS_MAX // 2 :]}"
        # Before 0.17, restic has no exit code for a lock.
        locked = self.code == _LOCKED or any("repository is already locked" in line for line in self.stderr_lines)
        return ResticFailure(f"restic: {text}", locked, self.ids)


def parse_json_line(line: bytes) -> dict[str, Any]:
    """Parses a line as a JSON object. Returns an empty dict for anything else."""
    with contextlib.suppress(ValueError):
        if isinstance(document := json.loads(line), dict):
            return document
    return {}


async def ignore(_data: bytes) -> None:
    """Discards output."""


def by_lines(on_line: Write) -> Write:
    """Returns a writer that passes each line to `on_line`, truncating overlong lines."""
    partial_line = b""

    async def write(data: bytes) -> None:
        nonlocal partial_line
        *lines, partial_line = (partial_line + data).split(b"\n")
        partial_line = partial_line[:LINE_BYTES_MAX]
        for line in lines:
            await on_line(line)

    return write


@contextlib.contextmanager
def memory_file(content: str | bytes) -> Iterator[str]:
    """Yields the path of an in-memory file with this content, readable by root. Text becomes whole lines."""
    descriptor = os.memfd_create("restic")
    try:
        os.fchmod(descriptor, 0o600)
        os.write(descriptor, content if isinstance(content, bytes) else f"{content.strip()}\n".encode())
        yield f"/proc/{os.getpid()}/fd/{descriptor}"
    finally:
        os.close(descriptor)


def _ssh_command(access: BackupAccess, stack: contextlib.ExitStack, outcome: Outcome) -> str:
    stack.callback(outcome.read_ssh_log, log := stack.enter_context(memory_file("")))
    command = ["ssh", "-E", log, "-oBatchMode=yes", "-oServerAliveInterval=30", "-oConnectTimeout=30"]
    if access.ssh_key:
        command += ["-oIdentitiesOnly=yes", "-i", stack.enter_context(memory_file(access.ssh_key))]
    if access.known_hosts:
        known_hosts_path = stack.enter_context(memory_file(access.known_hosts))
        command += [f"-oUserKnownHostsFile={known_hosts_path}", "-oStrictHostKeyChecking=yes", "-oUpdateHostKeys=no"]
    if access.repository.startswith("sftp://"):
        host = f"ssh://{urlsplit(access.repository).netloc}"
    else:
        host = access.repository.split(":")[1]
    return shlex.join([*command, "-s", "--", host, "sftp"])


def _settings(
    access: BackupAccess, work: Path, stack: contextlib.ExitStack, outcome: Outcome
) -> tuple[list[str], dict[str, str]]:
    """Returns restic's options and environment."""
    options = list(access.options)
    if access.repository.startswith("sftp:") and not any(option.startswith("sftp.") for option in options):
        options.append(f"sftp.command={_ssh_command(access, stack, outcome)}")
    arguments = [f"--option={_quoted(option)}" for option in options]
    if access.ca_pem:
        arguments.append(f"--cacert={stack.enter_context(memory_file(access.ca_pem))}")
    environment = {name: value for name, value in os.environ.items() if name == "PATH" or name.lower() in _PROXIES}
    environment |= {"HOME": str(Path("~").expanduser()), **access.environment, "RESTIC_PROGRESS_FPS": "1"}
    environment |= {"RESTIC_REPOSITORY": access.repository, "RESTIC_KEY_HINT": access.key_id}
    environment |= {"RESTIC_CACHE_DIR": str(work / "cache"), "TMPDIR": str(work)}
    environment["RESTIC_PASSWORD_FILE"] = stack.enter_context(memory_file(access.password))
    return arguments, environment


def _quoted(option: str) -> str:
    """Quotes the value of --option, which restic parses as CSV."""
    return '"' + option.replace('"', '""') + '"'


async def run(
    access: BackupAccess,
    work: Path,
    arguments: Sequence[str],
    output: Write,
    *,
    feed: Feed | None = None,
    folder: Path | None = None,
    mounts: bytes = b"",
    variables: Mapping[str, str] | None = None,
    outcome: Outcome | None = None,
) -> Outcome:
    """Runs restic and returns its outcome.

    `work` is a folder for its cache. `feed` writes its input, which counts as complete only if `feed` returns. `folder`
    is the folder to back up; restic runs in its parent. `mounts` replaces files in it (guard.py). `outcome` is filled
    during the run, for callers that may cancel.

    Raises ResticFailure, OSError, and whatever `feed` or `output` raise.
    """
    if (program := shutil.which("restic")) is None:
        raise ResticFailure(MISSING)
    has_room = await trio.to_thread.run_sync(workspace.prepare, work)
    outcome = outcome or Outcome()
    with contextlib.ExitStack() as stack:
        if not has_room:
            work = stack.enter_context(workspace.in_memory())
        options, environment = _settings(access, work, stack, outcome)
        options += ["--no-cache"] * (not has_room)
        lifeline, lifeline_writer = (
            stack.enter_context(os.fdopen(*end, 0)) for end in zip(os.pipe(), ("rb", "wb"), strict=True)
        )
        read_end, write_end = os.pipe()
        input_stream = trio.lowlevel.FdStream(write_end)
        stack.callback(input_stream.close)
        input_fds = [write_end] if feed is not None else []
        guard = [sys.executable, "-ISs", str(_GUARD), str(lifeline.fileno()), str(write_end if input_fds else -1)]
        try:
            mounts_file = stack.enter_context(memory_file(mounts)) if mounts else ""
            with contextlib.suppress(OSError):
                fcntl.fcntl(write_end, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
            process = await trio.lowlevel.open_process(
                [*guard, str(folder or ""), mounts_file, program, *options, *arguments],
                stdin=read_end if input_fds else subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                pass_fds=[lifeline.fileno(), *input_fds],
                env={**environment, **(variables or {})},
                cwd=folder.parent if folder else work,
                start_new_session=True,
            )
        finally:
            os.close(read_end)

        async def write_input() -> None:
            with contextlib.suppress(trio.BrokenResourceError):  # restic has exited, and the outcome says why
                if feed is not None:
                    await feed(input_stream.send_all)
                    input_stream.close()
                    lifeline_writer.write(b"+")

        try:
            return await _communicate(process, write_input, output, outcome)
        finally:
            lifeline_writer.close()
            await _wait_for_exit(process)


async def _communicate(
    process: trio.Process, write_input: Callable[[], Awaitable[None]], output: Write, outcome: Outcome
) -> Outcome:
    async def read(stream: Any, write: Write) -> None:
        while data := await stream.receive_some(PIPE_BYTES):
            await write(data)

    try:
        async with trio.open_nursery() as input_nursery:
            input_nursery.start_soon(write_input)
            async with trio.open_nursery() as output_nursery:
                output_nursery.start_soon(read, process.stdout, output)
                output_nursery.start_soon(read, process.stderr, by_lines(outcome.hear))
            outcome.code = await process.wait()
            input_nursery.cancel_scope.cancel()
    except ExceptionGroup as group:
        raise innermost(group) from None
    return outcome


async def _wait_for_exit(process: trio.Process) -> None:
    """Waits for restic to exit while draining its output: a closed pipe would kill it before it removes its lock."""

    async def drain(stream: Any) -> None:
        async with stream:
            async for _ in stream:
                pass

    with trio.move_on_after(STOP_S_MAX, shield=True):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(drain, process.stdout)
            nursery.start_soon(drain, process.stderr)
        await process.wait()
    if process.returncode is None:  # it hangs in the kernel, as on a lost network file system
        process.kill()
