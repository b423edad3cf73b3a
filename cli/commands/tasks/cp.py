"""Implements `cp`, which copies files between a task and this machine as a streamed tar archive."""

from __future__ import annotations

import argparse
import contextlib
import errno
import os
import stat
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from cli.connection import connect
from cli.printing import humanize, output
from cli.targets import resolve
from connection import system
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2, hands_pb2
from proto.formats import tar_by_path
from proto.formats.tar_in import Unpacking
from proto.formats.tar_out import CHUNK_BYTES, Packing
from proto.rules.copy_rules import (
    CopyRefused,
    DestinationState,
    ResolvedDestination,
    resolve_destination,
    takes_contents,
)

STREAM = "-"  # as a path: a tar archive on standard input or output


@dataclass(frozen=True)
class CopyLocation:
    """Names the source or destination of a copy. `task` is empty for a local path."""

    task: str
    path: str

    @classmethod
    def read(cls, text: str) -> CopyLocation:
        """Parses an argument as Docker does: it is TASK:PATH if it has a colon and does not start like a local path."""
        task, colon, path = text.partition(":")
        if not colon or text.startswith(("/", ".")) or Path(text).is_absolute():
            return cls("", text.replace(os.sep, "/"))
        if not task or not path:
            raise CommandFailed("cp", f"{text!r} is not TASK:PATH; write ./{text} for a file here", EXIT_USAGE)
        return cls(task, path)


def cp(options: argparse.Namespace) -> int:
    source = CopyLocation.read(options.source)
    destination = CopyLocation.read(options.destination)
    if bool(source.task) == bool(destination.task):
        message = "one of SOURCE and DESTINATION must be TASK:PATH, and the other a path here or -"
        raise CommandFailed("cp", message, EXIT_USAGE)
    operation = f"copy {options.source} to {options.destination}"
    cluster = connect(options)
    source, destination = (
        CopyLocation(resolve(cluster, operation, location.task), location.path) for location in (source, destination)
    )
    try:
        if source.task:
            summary = _Download(cluster, operation, options).run(source, destination.path)
        else:
            summary = _Upload(cluster, operation, options).run(source.path, destination)
    except CopyRefused as error:
        raise CommandFailed(operation, str(error)) from error
    except OSError as error:
        if isinstance(error, BrokenPipeError):
            raise
        raise CommandFailed(operation, f"{error.filename or options.destination}: {error.strerror or error}") from error
    finally:
        cluster.close()
    if summary and not options.quiet:
        print(summary)
    return EXIT_OK


class _Upload:
    def __init__(self, cluster: Cluster, operation: str, options: argparse.Namespace) -> None:
        self._cluster = cluster
        self._operation = operation
        self._options = options
        self._failure: Exception | None = None

    def run(self, path: str, destination: CopyLocation) -> str:
        target = hands_pb2.CopyTarget(target=destination.task, path=destination.path, keep_owner=self._options.archive)
        chunks = self._standard_input() if path == STREAM else self._pack_path(path, target)
        try:
            reply = self._cluster.call(self._operation, lambda control: control.CopyTo(self._messages(target, chunks)))
        except CommandFailed:
            if self._failure is not None:
                raise self._failure from None
            raise
        for name in reply.skipped:
            output.warn(f"{name} was skipped: it is a device")
        return f"Copied {_format_amount(reply.files, reply.bytes)} to {destination.task}:{destination.path}"

    def _pack_path(self, path: str, target: hands_pb2.CopyTarget) -> Iterator[bytes]:
        follow_links = self._options.follow_link
        is_folder = stat.S_ISDIR(os.stat(path, follow_symlinks=follow_links).st_mode)  # noqa: PTH116 - Path drops a final slash
        absolute_path = Path(path).absolute()
        name = absolute_path.name if absolute_path.name != ".." else absolute_path.resolve().name
        target.source.name = name or "root"
        target.source.folder = is_folder
        target.contents = takes_contents(path)
        if not hasattr(os, "O_PATH"):
            return tar_by_path.pack(
                absolute_path.resolve() if follow_links or is_folder else absolute_path,
                target.source.name,
                system.file_mode,
            )
        return Packing().pack(os.open(path, os.O_PATH | (0 if follow_links else os.O_NOFOLLOW)), target.source.name)

    def _standard_input(self) -> Iterator[bytes]:
        if sys.stdin.isatty():
            raise CommandFailed(self._operation, "standard input is a terminal; - takes a tar archive", EXIT_USAGE)
        while data := os.read(sys.stdin.fileno(), CHUNK_BYTES):
            yield data

    def _messages(self, target: hands_pb2.CopyTarget, chunks: Iterator[bytes]) -> Iterator[hands_pb2.CopyToRequest]:
        """Yields the upload's messages, in a gRPC thread.

        After a local error the stream ends without its final message, so the task's host discards the partial file.
        """
        yield hands_pb2.CopyToRequest(start=target)
        try:
            for data in chunks:
                yield hands_pb2.CopyToRequest(data=data)
        except (OSError, CopyRefused, CommandFailed) as error:
            self._failure = error
            return
        yield hands_pb2.CopyToRequest(end=True)


class _Download:
    def __init__(self, cluster: Cluster, operation: str, options: argparse.Namespace) -> None:
        self._cluster = cluster
        self._operation = operation
        self._options = options

    def run(self, source: CopyLocation, path: str) -> str:
        request = control_pb2.CopyFromRequest(
            target=source.task, path=source.path, follow_link=self._options.follow_link
        )
        if path == STREAM and sys.stdout.isatty():
            raise CommandFailed(self._operation, "standard output is a terminal; - gives a tar archive", EXIT_USAGE)
        replies = self._cluster.stream(self._operation, lambda control: control.CopyFrom(request))
        with contextlib.closing(replies):
            first_reply = next(replies, hands_pb2.CopyFromReply())
            if path == STREAM:
                for reply in replies:
                    output.write_all(sys.stdout.fileno(), reply.data)
                return ""
            if Path(path).is_symlink():
                path = Path(path).resolve().as_posix()
            resolved_destination = resolve_destination(
                path,
                _destination_state(path),
                first_reply.source.name,
                first_reply.source.folder,
                takes_contents(source.path),
            )
            unpacker = self._make_unpacker(resolved_destination)
            unpacker.unpack(_ReplyReader(replies), first_reply.source.name, resolved_destination.name)
        for name in unpacker.skipped:
            output.warn(f"{name} was skipped: it is a device")
        return f"Copied {_format_amount(unpacker.file_count, unpacker.byte_count)} to {path}"

    def _make_unpacker(self, resolved_destination: ResolvedDestination) -> Unpacking | tar_by_path.Unpacking:
        if not hasattr(os, "O_PATH"):
            return tar_by_path.Unpacking(Path(resolved_destination.folder))

        def open_folder(parts: Sequence[str]) -> int:
            folder = os.open(resolved_destination.folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            for part in parts:  # do not follow symlinks: they may have come from the container
                parent = folder
                try:
                    folder = os.open(part, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent)
                finally:
                    os.close(parent)
            return folder

        keep_owner = self._options.archive and os.geteuid() == 0
        os.close(open_folder([]))
        return Unpacking(
            open_folder,
            lambda user, group: (user, group) if keep_owner else None,
            keep_special_bits=self._options.archive,
        )


class _ReplyReader:
    """Wraps a stream of replies as a readable file."""

    def __init__(self, replies: Iterator[hands_pb2.CopyFromReply]) -> None:
        self._replies = replies

    def read(self, _count: int, /) -> bytes:
        return next((reply.data for reply in self._replies if reply.data), b"")


def _destination_state(path: str) -> DestinationState:
    try:
        mode = Path(path).stat().st_mode
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR):
            raise
        return DestinationState.FILE if os.path.lexists(path.rstrip("/")) else DestinationState.NOTHING
    return DestinationState.FOLDER if stat.S_ISDIR(mode) else DestinationState.FILE


def _format_amount(files: int, size_bytes: int) -> str:
    return f"{humanize.plural(files, 'file')}, {humanize.size(size_bytes)}"
