"""Resolves users and groups from an image's files, which are cached, or from a running container's."""

from __future__ import annotations

import contextlib
import os
import stat
from collections import OrderedDict
from collections.abc import Sequence
from pathlib import Path

import trio

from runtime.images import files as image_files
from runtime.images import users
from runtime.images.store import ImageStore
from runtime.images.users import ProcessUser
from runtime.in_root import open_in_root

IMAGES_MAX = 256


class Accounts:
    def __init__(self, images: ImageStore) -> None:
        self._images = images
        # Manifest digest -> the image's /etc/passwd and /etc/group.
        self._cache: OrderedDict[str, tuple[str, str]] = OrderedDict()
        self._read_lock = trio.Lock()

    async def added_gids(self, image_digest: str, groups: Sequence[str]) -> tuple[int, ...]:
        """Resolves `group_add` to GIDs. Raises InvalidRequest."""
        if not groups:
            return ()
        accounts = await self._of_image(image_digest)
        return users.with_groups(ProcessUser(0, 0), groups, accounts[1]).additional_gids

    async def resolve(self, image_digest: str, text: str, groups: Sequence[str] = ()) -> ProcessUser:
        """Resolves a container's user (`text`, as "user[:group]") and groups.

        Raises InvalidRequest if the image lacks one.
        """
        accounts = await self._of_image(image_digest)
        return users.with_groups(users.resolve(text, *accounts), groups, accounts[1])

    async def _of_image(self, image_digest: str) -> tuple[str, str]:
        async with self._read_lock:  # tasks of one image often start at the same time
            accounts = self._cache.get(image_digest)
            if accounts is None:
                accounts = await self._images.with_files(image_digest, _read_from_image)
                self._cache[image_digest] = accounts
                if len(self._cache) > IMAGES_MAX:
                    self._cache.popitem(last=False)
        return accounts

    async def resolve_within(self, process_id: int, image_digest: str, text: str, groups: Sequence[str]) -> ProcessUser:
        """Resolves from a running container's files, since entrypoints often add or renumber users."""
        passwd, group = await trio.to_thread.run_sync(_read_from_container, process_id, abandon_on_cancel=True)
        if not passwd:
            return await self.resolve(image_digest, text, groups)
        return users.with_groups(users.resolve(text, passwd, group), groups, group)


def _read_from_container(process_id: int) -> tuple[str, str]:
    """Reads passwd and group. Both are empty if the host cannot see them, as with a virtual machine."""
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        stack.callback(os.close, root := os.open(f"/proc/{process_id}/root", os.O_PATH))
        if not os.path.samestat(os.fstat(root), Path("/").stat()):
            return read_plain_file(root, "/etc/passwd"), read_plain_file(root, "/etc/group")
    return "", ""


def read_plain_file(root: int, path: str) -> str:
    """Reads a non-empty regular file within `root`, and returns "" for anything else.

    Opening a FIFO, a device or a file in /proc could block.
    """
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        stack.callback(os.close, path_descriptor := open_in_root(root, path, os.O_PATH))
        info = os.fstat(path_descriptor)
        if stat.S_ISREG(info.st_mode) and info.st_size:
            stack.callback(os.close, file := os.open(f"/proc/self/fd/{path_descriptor}", os.O_RDONLY | os.O_NONBLOCK))
            return os.read(file, image_files.FILE_BYTES_MAX).decode(errors="replace")
    return ""


def _read_from_image(root: Path) -> tuple[str, str]:
    return (
        image_files.read_text_in_root(root, "/etc/passwd"),
        image_files.read_text_in_root(root, "/etc/group"),
    )
