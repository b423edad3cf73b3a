"""Creates, enters and removes bind-mounted network namespaces, without a child process."""

from __future__ import annotations

import ctypes
import errno
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from net.errors import KernelError

T = TypeVar("T")

_CLONE_NEWNET = 0x40000000
_MS_BIND = 4096
_MNT_DETACH = 2
_libc = ctypes.CDLL(None, use_errno=True)


def is_namespace(path: Path) -> bool:
    """Returns whether a namespace is mounted on the file. After a reboot, only a plain file is left."""
    try:
        return path.stat().st_dev != path.parent.stat().st_dev
    except FileNotFoundError:
        return False


def make_namespace(path: Path, function: Callable[[], T]) -> T:
    """Creates a network namespace, mounts it on `path` and runs `function` in it. Raises KernelError.

    It uses a short-lived thread, so that no other code ever runs in the wrong namespace.
    """

    def body() -> T:
        path.touch(mode=0o600, exist_ok=True)
        _check_result("make a network namespace", _libc.unshare(_CLONE_NEWNET))
        source = f"/proc/self/task/{threading.get_native_id()}/ns/net".encode()
        mounted = _libc.mount(source, os.fsencode(path), None, ctypes.c_ulong(_MS_BIND), None)
        _check_result(f"keep a network namespace at {path}", mounted)
        return function()

    return _in_own_thread(body)


def within_namespace(path: Path, function: Callable[[], T]) -> T:
    """Runs `function` in the network namespace at `path`."""

    def body() -> T:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            _check_result(f"enter the network namespace at {path}", _libc.setns(descriptor, _CLONE_NEWNET))
        finally:
            os.close(descriptor)
        return function()

    return _in_own_thread(body)


def remove_namespace(path: Path) -> None:
    """Unmounts and removes the file. The namespace itself ends with its last process. Idempotent."""
    if is_namespace(path) and _libc.umount2(os.fsencode(path), _MNT_DETACH):
        code = ctypes.get_errno()
        if code not in (errno.EINVAL, errno.ENOENT):
            raise KernelError(f"unmount the network namespace at {path}", code)
    path.unlink(missing_ok=True)


def _check_result(operation: str, result: int) -> None:
    if result:
        raise KernelError(operation, ctypes.get_errno())


def _in_own_thread(body: Callable[[], T]) -> T:
    results: list[T] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(body())
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=run, name="fairway network namespace")
    thread.start()
    thread.join()
    if errors:
        raise errors[0]
    return results[0]
