"""A failed disk does not harm the pools on other disks."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.root

# It runs in a mount namespace of its own, so that no other test sees the failed disk.
SCRIPT = """
truncate -s 1G disk.img; mkfs.xfs -q disk.img; mkdir disk old new; mount -o loop disk.img disk
truncate -s 300M disk/old.img new.img; mkfs.btrfs -q disk/old.img; mount -o loop disk/old.img old
"$0" -c "
import pathlib, trio
from lab import disk
from storage.drivers import image
disk.shut_down(pathlib.Path('disk'), False)
trio.run(image.make_file_system, 'btrfs', pathlib.Path('new.img'))"
mount -o loop new.img new; test -d /proc/1
"""


def test_a_btrfs_image_is_formatted_while_another_is_mounted_from_a_failed_disk(tmp_path):
    subprocess.run(["unshare", "--mount", "sh", "-ec", SCRIPT, sys.executable], cwd=tmp_path, check=True, timeout=120)
