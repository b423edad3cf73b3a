"""Implements `volume import` and `volume export`, which stream a tar archive into or out of a volume."""

from __future__ import annotations

import argparse
import contextlib
import gzip
import io
import os
import stat
import sys
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, cast

from cli.commands.undo import print_undo, warn_unless_kept
from cli.connection import connect
from cli.printing import humanize, output
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import volume_data_pb2 as messages
from proto.process import durable
from proto.storage_pb2 import ExportVolumeRequest
from spec.volumes.storage import MEMORY

CHUNK_BYTES = 256 << 10
_GZIP_MAGIC = b"\x1f\x8b"


def import_volume(options: argparse.Namespace) -> int:
    app, slash, volume = options.volume.rpartition("/")
    if not volume or (slash and not app):
        raise CommandFailed("import a volume", f"{options.volume!r} is not APP/VOLUME", EXIT_USAGE)
    operation = f"import the volume {options.volume}"
    target = messages.VolumeTarget(app=app, volume=volume, node=options.node, replace=options.replace)
    target.allow_empty = options.allow_empty
    with _open_source(operation, options.file) as file:
        with contextlib.suppress(OSError):
            target.archive_bytes = os.fstat(file.fileno()).st_size
        sender = _ArchiveSender(target, file)
        cluster = connect(options)
        if options.replace:
            warn_unless_kept(cluster, options.volume, MEMORY, "its present data are replaced")
        try:
            reply = cluster.call(operation, lambda control: control.ImportVolume(iter(sender)))
        except CommandFailed:
            if sender.failure is not None:
                raise CommandFailed(operation, f"{options.file}: {sender.failure}") from None
            raise
    for name in reply.skipped:
        output.warn(f"{name} was skipped: it is a device")
    for warning in reply.warnings:
        output.warn(warning)
    if options.output == "json":
        output.print_json(output.plain(reply))
    else:
        amount = f"{humanize.plural(reply.files, 'file')}, {humanize.size(reply.bytes)}"
        print(f"Filled the volume {reply.volume or options.volume} on {reply.node} ({amount})")
        print_undo(reply.trash_id)
    return EXIT_OK


def export_volume(options: argparse.Namespace) -> int:
    operation = f"export the volume {options.volume}"
    request = ExportVolumeRequest(volume=options.volume, snapshot=options.snapshot, live=options.live)
    if options.file == "-" and sys.stdout.isatty():
        raise CommandFailed(operation, "name a file, or pipe the archive into a command", EXIT_USAGE)
    try:
        with _open_destination(options.file) as file:
            for reply in connect(options).stream(operation, lambda control: control.ExportVolume(request)):
                file.write(reply.data)
                for warning in reply.warnings:
                    output.warn(warning)
    except OSError as error:
        raise CommandFailed(operation, f"{options.file}: {error.strerror or error}") from error
    return EXIT_OK


@contextlib.contextmanager
def _open_destination(name: str) -> Iterator[BinaryIO]:
    """Opens the export's destination. A regular file is replaced only once the archive is complete."""
    path = Path(name)
    if name == "-" or (path.exists() and not path.is_file()):
        with contextlib.nullcontext(sys.stdout.buffer) if name == "-" else path.open("wb") as file:
            yield file
            file.flush()
            with contextlib.suppress(io.UnsupportedOperation):
                if stat.S_IFMT(os.fstat(file.fileno()).st_mode) in (stat.S_IFREG, stat.S_IFBLK):
                    os.fsync(file.fileno())
    else:
        with durable.replacing(path.resolve()) as file:
            is_gzip = path.suffix in (".gz", ".tgz")
            with gzip.GzipFile(path.name, "wb", fileobj=file) if is_gzip else contextlib.nullcontext(file) as stream:
                yield cast(BinaryIO, stream)


class _ArchiveSender:
    """Yields the archive as messages, in a gRPC thread.

    After a read error the stream ends without its final message, so the host discards what it received.
    """

    def __init__(self, target: messages.VolumeTarget, file: BinaryIO) -> None:
        self._target = target
        self._file = file
        self.failure: Exception | None = None

    def __iter__(self) -> Iterator[messages.ImportVolumeRequest]:
        yield messages.ImportVolumeRequest(start=self._target)
        try:
            while data := self._file.read(CHUNK_BYTES):
                yield messages.ImportVolumeRequest(data=data)
        except (OSError, EOFError, zlib.error) as error:
            self.failure = error
            return
        yield messages.ImportVolumeRequest(end=True)


@contextlib.contextmanager
def _open_source(operation: str, path: str) -> Iterator[BinaryIO]:
    with contextlib.ExitStack() as stack:
        if path == "-":
            if sys.stdin.isatty():
                raise CommandFailed(operation, "name a tar archive, or pipe one into standard input", EXIT_USAGE)
            file = sys.stdin.buffer
        else:
            try:
                file = stack.enter_context(Path(path).open("rb"))
            except OSError as error:
                raise CommandFailed(operation, f"{path}: {error.strerror or error}") from error
        buffered_file = io.BufferedReader(cast(io.RawIOBase, file), CHUNK_BYTES)
        is_gzip = buffered_file.peek(len(_GZIP_MAGIC))[: len(_GZIP_MAGIC)] == _GZIP_MAGIC
        yield cast(BinaryIO, gzip.GzipFile(fileobj=buffered_file)) if is_gzip else buffered_file
