"""Reads an image's files without leaving a mount behind.

A read-only snapshot of the image (a *view*) is mounted in the private mount namespace of a short-lived thread
(mount_namespaces(7)). The kernel removes the mount when the thread ends, even if the daemon gets SIGKILL.
"""

from __future__ import annotations

import ctypes
import errno
import os
import tempfile
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import trio

T = TypeVar("T")

CLONE_NEWNS = 0x0002_0000  # linux/sched.h
# linux/mount.h
MS_RDONLY = 0x1
MS_BIND = 0x1000
MS_REC = 0x4000
MS_PRIVATE = 0x4_0000
FILE_BYTES_MAX = 256 * 1024
LINKS_MAX = 16


@dataclass(frozen=True)
class ViewMount:
    """Describes a mount from containerd: an overlay of several folders, or a bind of one."""

    kind: str
    source: str
    options: Sequence[str]


async def with_view(mounts: Sequence[ViewMount], work_folder: Path, function: Callable[[Path], T]) -> T:
    """Mounts the view, and calls `function` with its root folder in a thread. Raises OSError if mounting fails.

    Cancellation waits for `function`. The paths are valid only inside it. Symlinks in the image may point anywhere, so
    read with `read_text_in_root` or check them.
    """
    return await trio.to_thread.run_sync(_in_own_thread, mounts, work_folder, function)


def read_text_in_root(root: Path, path: str) -> str:
    """Reads a small file, or returns "" if it is missing. Symlinks resolve within the root."""
    resolved_parts: list[str] = []
    pending_parts = [component for component in path.split("/") if component]
    links = 0
    while pending_parts:
        component = pending_parts.pop(0)
        if component in ("", "."):
            continue
        if component == "..":
            resolved_parts = resolved_parts[:-1]
            continue
        candidate = root.joinpath(*resolved_parts, component)
        if candidate.is_symlink():
            links += 1
            if links > LINKS_MAX:
                return ""
            target = str(candidate.readlink())
            if target.startswith("/"):
                resolved_parts = []
            pending_parts = target.split("/") + pending_parts
        else:
            resolved_parts.append(component)
    final_path = root.joinpath(*resolved_parts)
    if not final_path.is_file():
        return ""
    with final_path.open("rb") as file:
        return file.read(FILE_BYTES_MAX).decode(errors="replace")


def _in_own_thread(mounts: Sequence[ViewMount], work_folder: Path, function: Callable[[Path], T]) -> T:
    results: list[T] = []
    failures: list[BaseException] = []

    def body() -> None:
        try:
            _mount_privately(mounts, root)
            results.append(function(root))
        except BaseException as error:
            failures.append(error)

    work_folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    root = Path(tempfile.mkdtemp(dir=work_folder, prefix="view-"))
    thread = threading.Thread(target=body, name="image-view")
    thread.start()
    thread.join()
    root.rmdir()  # nothing is mounted on it outside of the thread that has ended
    if failures:
        raise failures[0]
    return results[0]


def _mount_privately(mounts: Sequence[ViewMount], root: Path) -> None:
    if len(mounts) != 1:
        raise OSError(errno.EINVAL, f"expected one mount of the image, got {len(mounts)}")
    view = mounts[0]
    library = ctypes.CDLL(None, use_errno=True)
    _check(library.unshare(CLONE_NEWNS), "a private mount namespace")
    _check(library.mount(b"none", b"/", None, MS_REC | MS_PRIVATE, None), "private propagation")
    if view.kind == "bind":
        _check(library.mount(view.source.encode(), os.fsencode(root), None, MS_BIND, None), "the view")
        return
    # Mount options must fit in one page, so use relative paths for the layers. After unshare, chdir affects only this
    # thread.
    options, base = _with_relative_layers(view.options)
    os.chdir(base)
    data = ",".join(options).encode()
    _check(library.mount(b"overlay", os.fsencode(root), b"overlay", MS_RDONLY, data), "the view")


def _with_relative_layers(options: Sequence[str]) -> tuple[list[str], str]:
    result = [option for option in options if option not in ("ro", "rw")]
    for index, option in enumerate(result):
        if option.startswith("lowerdir="):
            layers = option.removeprefix("lowerdir=").split(":")
            base = os.path.commonpath(layers)
            names = [os.path.relpath(layer, base) for layer in layers]
            result[index] = "lowerdir=" + ":".join(names)
            return result, base
    return result, "/"


def _check(result: int, what: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{what}: {os.strerror(number)}")
