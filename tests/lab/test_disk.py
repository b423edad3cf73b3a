"""A power cut loses what a host with its own disk has not synced, and nothing else."""

from __future__ import annotations

import subprocess

import pytest

from lab.cluster import Lab
from tests.lab.lab_fixtures import STAND_IN, unique_name

pytestmark = pytest.mark.lab

WRITE = """set -e; cd /var/lib/fairway; mkdir -p /run/fairway-volumes/v; mount -o loop image /run/fairway-volumes/v
for folder in . /run/fairway-volumes/v; do
    echo kept > $folder/synced-$0; sync $folder/synced-$0 $folder
done
for folder in . /run/fairway-volumes/v; do echo lost > $folder/unsynced-$0; done"""
READ = """cd /var/lib/fairway; mount -o loop image /mnt; cat *synced-$0 /mnt/*synced-$0; umount /mnt"""


def test_a_power_cut_loses_unsynced_writes_also_in_images(tmp_path):
    name = unique_name()
    with Lab.make(name, 2, state_folder=tmp_path / name, daemon_command=STAND_IN, disk_bytes=1 << 30) as lab:
        lab.run_in("host-1", ["sh", "-c", "cd /var/lib/fairway; mkfs.ext4 -q image 16M; sync -f ."])
        for cut in ("first", "second"):  # with and without the journal's last entries
            lab.run_in("host-1", ["sh", "-c", WRITE, cut])
            lab.reboot("host-1")
            assert lab.run_in("host-1", ["sh", "-c", READ, cut]).stdout.split() == ["kept", "kept"]
    assert name not in subprocess.run(["losetup"], check=True, capture_output=True, text=True).stdout
