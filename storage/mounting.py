"""Manages mounts and loop devices, and runs file system tools."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import re
import struct
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path

import trio

from storage.errors import StorageFailure
from storage.image_files import lock_detached

Command = Sequence[str | Path]

ATTACH_TRIES_MAX = 100
MESSAGE_BYTES_MAX = 300
PIPE_BYTES = 1 << 20
# <sys/mount.h>
MS_NODEV = 0x4
MS_REMOUNT = 0x20
# <linux/loop.h>
_LOOP_SET_CAPACITY = 0x4C07
_LOOP_CONFIGURE = 0x4C0A
_LOOP_CTL_GET_FREE = 0x4C82
_AUTOCLEAR = 4
_DIRECT_IO = 16
_LOOP_CONFIG = struct.Struct("II52xI240x")  # file, block size, flags
_LOOP_GET_STATUS64 = 0x4C05
_LOOP_INFO = struct.Struct("QQ216x")  # device and inode of the file
_libc = ctypes.CDLL(None, use_errno=True)


def mount(source: str, target: Path, file_system: str, options: str = "", flags: int = MS_NODEV) -> None:
    """Creates the mount point and mounts a file system on it. Blocking."""
    target.mkdir(mode=0o700, exist_ok=True)
    if _libc.mount(source.encode(), bytes(target), file_system.encode(), ctypes.c_ulong(flags), options.encode()):
        code = ctypes.get_errno()
        reason = f"this host's kernel has no {file_system}" if code == errno.ENODEV else os.strerror(code)
        raise StorageFailure(f"it cannot be mounted: {reason}")


async def unmount(target: Path) -> None:
    """Unmounts and removes the mount point, which also detaches it in other mount namespaces."""

    def blocking() -> None:
        if _libc.umount2(bytes(target), 0) and (code := ctypes.get_errno()) not in (errno.EINVAL, errno.ENOENT):
            raise StorageFailure(f"{target} cannot be unmounted: {os.strerror(code)}")
        try:
            target.rmdir()
        except OSError as error:
            # Files may have been written to the bare mount point after an expired lease forced an unmount. They are
            # moved aside, so that they do not keep this host from releasing the volume.
            if error.errno == errno.ENOTEMPTY:
                target.rename(target.with_name(f".left-{time.time_ns()}"))
            elif error.errno != errno.ENOENT:
                raise

    await trio.to_thread.run_sync(blocking)


def mount_image(
    image: Path,
    target: Path,
    file_system: str,
    options: str,
    around: Callable[[str], contextlib.AbstractContextManager[object]] = contextlib.nullcontext,
) -> None:
    """Mounts an image on a loop device that is released with the mount. Blocking.

    Direct I/O avoids caching the data twice. `around` takes the device's name, and returns the context in which to
    mount.
    """
    with lock_detached(image) as file, Path("/dev/loop-control").open("rb", 0) as control:
        for _ in range(ATTACH_TRIES_MAX):
            name = f"/dev/loop{fcntl.ioctl(control, _LOOP_CTL_GET_FREE)}"
            with contextlib.ExitStack() as stack:
                try:
                    device = stack.enter_context(Path(name).open("r+b", 0))
                    fcntl.ioctl(device, _LOOP_CONFIGURE, _LOOP_CONFIG.pack(file, 512, _AUTOCLEAR | _DIRECT_IO))
                except OSError as error:
                    if error.errno in (errno.EBUSY, errno.ENXIO):  # another program took the device first
                        continue
                    raise
                with around(name):
                    mount(name, target, file_system, options)
                return
    raise StorageFailure("this host has no free loop device")


async def mount_attached(image: Path, target: Path, file_system: str, options: str) -> bool:
    """Mounts the image's existing loop device, so that the file system never has two instances.

    Returns False if the image has no loop device. An open file keeps the device alive after an unmount, and so does a
    freeze whose program was killed.
    """
    name = (await run(["losetup", "--noheadings", "--output=NAME", "--associated", image])).strip()

    def blocking() -> bool:
        with Path(name).open("rb", 0) as device:  # while open, the device cannot be reassigned to another image
            status = fcntl.ioctl(device, _LOOP_GET_STATUS64, bytes(_LOOP_INFO.size))
            file = image.stat()
            if _LOOP_INFO.unpack(status) != (file.st_dev, file.st_ino):
                return False
            mount(name, target, file_system, options)
        return True

    if not name or not await trio.to_thread.run_sync(blocking):
        return False
    await run(["fsfreeze", "--unfreeze", target], codes=(0, 1))  # 1: it was not frozen
    return True


def device_at(target: Path) -> str:
    """Returns the device mounted at `target`, or an empty string. Blocking."""
    mount_point = re.sub(
        rb"[ \t\n\\]", lambda match: b"\\%03o" % match[0][0], bytes(target.parent.resolve() / target.name)
    )
    lines = (line.split(b" ") for line in Path("/proc/self/mounts").read_bytes().splitlines())
    return next((os.fsdecode(fields[0]) for fields in reversed([*lines]) if fields[1] == mount_point), "")


def allow_discards(target: Path, allowed: bool) -> None:
    """Enables or disables discards, which punch holes in the image, on the loop device at `target`. Blocking.

    The setting outlives the mount, so it must be restored for the device's next user. Does nothing if /sys is
    read-only.
    """
    if (device := device_at(target)).startswith("/dev/loop"):
        queue = Path("/sys/block", Path(device).name, "queue")
        with contextlib.suppress(OSError):
            (queue / "discard_max_bytes").write_text((queue / "discard_max_hw_bytes").read_text() if allowed else "0")


async def resize_device(target: Path) -> str:
    """Resizes the loop device at `target` to match its file, and returns the device's name."""
    if not (name := await trio.to_thread.run_sync(device_at, target)):
        raise StorageFailure("it is no longer mounted")
    async with await trio.open_file(name, "rb") as device:
        await trio.to_thread.run_sync(fcntl.ioctl, device.fileno(), _LOOP_SET_CAPACITY)
    return name


@contextlib.asynccontextmanager
async def running(command: Command, codes: Sequence[int] = (0,)) -> AsyncIterator[trio.abc.Stream]:
    """Runs a program and yields its input and output.

    It is killed if the block fails, and otherwise must exit with one of `codes`.
    """
    with tempfile.TemporaryFile(dir="/run") as errors:
        try:
            process = await trio.lowlevel.open_process(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors
            )
        except FileNotFoundError:
            raise StorageFailure(f"{command[0]} is not installed on this host") from None
        assert process.stdio is not None
        completed = False
        for pipe in (process.stdin, process.stdout):
            with contextlib.suppress(OSError):  # only an optimisation
                fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, PIPE_BYTES)  # type: ignore[call-overload]
        try:
            with contextlib.suppress(trio.BrokenResourceError):  # the program exited; its error is raised below
                yield process.stdio
                completed = True
            await process.stdio.send_eof()
            await process.wait()
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.stdio.aclose()
                await process.wait()
        if process.returncode not in codes or not completed:
            errors.seek(max(errors.seek(0, os.SEEK_END) - MESSAGE_BYTES_MAX, 0))
            stderr = " ".join(errors.read().decode(errors="replace").split())
            raise StorageFailure(stderr or f"{command[0]} ended with {process.returncode}")


async def run(command: Command, codes: Sequence[int] = (0,)) -> str:
    """Runs a program and returns its output. It cannot be cancelled, or a file system could be left half changed."""
    with trio.CancelScope(shield=True):
        async with running(command, codes) as stream:
            output = b"".join([data async for data in stream])
    return output.decode(errors="replace")
