"""Sends a folder that is too large for a deploy straight to its new volume, and shows the progress."""

from __future__ import annotations

import os
import shutil
import stat
import tarfile
import time
from collections.abc import Iterator, Sequence
from typing import TextIO

from cli.printing import humanize
from cli.progress.live import Live
from cli.shipping.packing import attributes, errors_naming, link_target, opened, own_users
from cli.shipping.scanning import CannotPack, PackEntry, Source
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto.formats.shipped_files import OWNER_ID
from proto.volume_data_pb2 import ImportVolumeRequest, VolumeTarget

MESSAGE_BYTES = 512 << 10
BAR_COLUMNS = 20
REDRAW_S = 0.2
LINE_S = 10.0  # between lines in a pipe


def import_folder(
    cluster: Cluster, operation: str, target: VolumeTarget, source: Source, entries: Sequence[PackEntry], stream: TextIO
) -> None:
    """Fills the volume completely or not at all. Raises CommandFailed."""
    target.archive_bytes = sum(entry.size_bytes for entry in entries)
    bar = _ProgressBar(stream, source.display_name, target.archive_bytes)
    failures = list[CannotPack]()

    def messages() -> Iterator[ImportVolumeRequest]:
        """Runs in a thread of gRPC, which swallows errors. Without the last message, the host discards all."""
        yield ImportVolumeRequest(start=target)
        buffer = bytearray()
        try:
            for piece in _archive(source, entries, bar):
                buffer += piece
                if len(buffer) >= MESSAGE_BYTES:
                    yield ImportVolumeRequest(data=bytes(buffer))
                    buffer.clear()
        except CannotPack as error:
            failures.append(error)
            return
        yield ImportVolumeRequest(data=bytes(buffer) + bytes(2 * tarfile.BLOCKSIZE))
        yield ImportVolumeRequest(end=True)

    try:
        reply = cluster.call(
            f"{operation}: send {source.display_name}", lambda control: control.ImportVolume(messages())
        )
    except CommandFailed:
        bar.end([])
        if failures:
            raise CommandFailed(operation, str(failures[0])) from None
        raise
    bar.end([f"Sent {source.display_name} to {reply.node} ({humanize.size(reply.bytes)})"])


def _archive(source: Source, entries: Sequence[PackEntry], bar: _ProgressBar) -> Iterator[bytes]:
    """Yields a tar archive without its end. Raises CannotPack, also if a file has changed since it was listed."""
    owners = own_users()
    if source.file:
        top = tarfile.TarInfo(".")
        top.type, top.mode, top.uid, top.gid = tarfile.DIRTYPE, 0o755, OWNER_ID, OWNER_ID
        yield top.tobuf(tarfile.PAX_FORMAT)
    for entry in entries:
        with errors_naming(source.name_of(entry.path)):
            yield _header(source, entry, owners)
            if stat.S_ISREG(entry.info.st_mode):
                yield from _content(source, entry, bar)
    for entry in entries:  # the files of a database must be of one moment
        with errors_naming(source.name_of(entry.path)):
            _check_unchanged(source, entry, os.lstat(source.location(entry.path)))


def _header(source: Source, entry: PackEntry, owners: frozenset[int]) -> bytes:
    header = tarfile.TarInfo(f"./{os.fsdecode(entry.path)}")
    header.uid, header.gid, header.mode = attributes(entry.info, owners)
    header.size = entry.size_bytes
    header.pax_headers = {"mtime": "{}.{:09}".format(*divmod(max(entry.info.st_mtime_ns, 0), 10**9))}
    if entry.is_folder:
        header.type = tarfile.DIRTYPE
    elif stat.S_ISLNK(entry.info.st_mode):
        header.type, header.linkname = tarfile.SYMTYPE, os.fsdecode(link_target(source, entry))
    return header.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def _content(source: Source, entry: PackEntry, bar: _ProgressBar) -> Iterator[bytes]:
    remaining_bytes = entry.size_bytes
    with opened(source.location(entry.path)) as file:
        while remaining_bytes and (data := file.read(min(remaining_bytes, MESSAGE_BYTES))):
            remaining_bytes -= len(data)
            bar.add(len(data))
            yield data
        _check_unchanged(source, entry, os.fstat(file.fileno()))
    yield bytes(-entry.size_bytes % tarfile.BLOCKSIZE)


def _check_unchanged(source: Source, entry: PackEntry, now: os.stat_result) -> None:
    if not entry.is_folder and (now.st_size, now.st_mtime_ns) != (entry.info.st_size, entry.info.st_mtime_ns):
        raise CannotPack(
            f"{source.name_of(entry.path)} changed while it was sent; stop what writes to it, and deploy again"
        )


class _ProgressBar:
    """Is redrawn on a terminal. In a pipe, it prints a line now and then."""

    def __init__(self, stream: TextIO, name: str, total_bytes: int) -> None:
        self._live = Live(stream)
        self._name = name
        self._total_bytes = total_bytes
        self._sent_bytes = 0
        self._next_s = 0.0

    def add(self, size_bytes: int) -> None:
        self._sent_bytes += size_bytes
        if time.monotonic() < self._next_s:
            return
        share = self._sent_bytes / self._total_bytes
        bar = f"{'#' * int(share * BAR_COLUMNS):-<{BAR_COLUMNS}}"
        line = f"Sending {self._name} [{bar}] {share:4.0%} of {humanize.size(self._total_bytes)}"
        if self._live.stream.isatty():
            self._live.draw([line[: shutil.get_terminal_size().columns - 1]])
            self._live.stream.flush()
        else:
            self._live.print_above([line])
        self._next_s = time.monotonic() + (REDRAW_S if self._live.stream.isatty() else LINE_S)

    def end(self, lines: Sequence[str]) -> None:
        self._live.draw([])
        self._live.print_above(lines)
