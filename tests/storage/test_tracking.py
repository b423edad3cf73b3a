"""Copies of real ext4 images, whose changed blocks the kernel's tracing reports."""

from __future__ import annotations

import contextlib
import filecmp
import itertools
import os
import random
import signal
import socket
import struct
import subprocess
import threading
from pathlib import Path

import pytest
import trio

from lab import disk as disks
from proto.objects_pb2 import Volume
from proto.process import durable
from storage.drivers.tracked import Tracked
from storage.errors import NoTracker, StorageFailure
from storage.replica import Replica
from storage.tracking import client, receiver
from storage.tracking.blocks import Blocks
from storage.tracking.marks import FINAL
from storage.tracking.sender import Reader
from tests.storage.replication import ONE, THREE, TWO, send
from tests.tiers import scaled

pytestmark = pytest.mark.root

SIZE_BYTES, LARGE_BYTES = 67_000_000, 8 << 20  # the image ends within a block
FEW_BYTES = LARGE_BYTES // 8
PAGES = 2048


@pytest.fixture
def pair(tmp_path):
    """Yields a mounted volume with one large file, and its copy at the point ONE. The pool is on ext4."""
    pool, storage = tmp_path / "pool", {"driver": "image", "file_system": "ext4", "size_bytes": SIZE_BYTES, "copies": 1}
    volumes = {name: Volume(meta={"id": name}, storage=storage, claim={"number": 1}) for name in "ab"}
    source, copy = (Replica(Tracked(volume, pool / name, tmp_path / name)) for name, volume in volumes.items())
    disks.make(pool, 256 << 20)
    try:
        trio.run(source.activate)
        trio.run(source.driver.mount)
        (source.driver.data / "large").write_bytes(os.urandom(LARGE_BYTES))
        assert trio.run(send, source, copy, ONE) > LARGE_BYTES
        yield source, copy
    finally:
        trio.run(source.driver.unmount)
        trio.run(copy.driver.unmount)
        disks.unmount(pool)


def image(replica):
    return replica.driver.folder / "image"


def are_equal(source, copy):
    filecmp.clear_cache()
    return filecmp.cmp(image(source), image(copy), shallow=False)


def write(replica, text):
    durable.write(replica.driver.data / "small", text.encode())


def text_after_takeover(copy):
    trio.run(copy.activate)
    return (copy.driver.data / "small").read_text()


def tracker_id(replica):
    with socket.socket(socket.AF_UNIX) as peer, client.socket_path(image(replica), replica.driver.mount_point) as path:
        peer.connect(str(path))
        return struct.unpack("3i", peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]


def write_unseen(replica, text):
    """Takes the events away from the tracker, as a full buffer would."""
    process = tracker_id(replica)
    (pipe,) = (each for each in Path(f"/proc/{process}/fd").iterdir() if each.resolve().name == "free_buffer")
    top = [each for each in Path(f"/proc/{process}/fd").iterdir() if (each / "instances").exists()]
    switch = Path(*top or ["/sys/kernel/tracing"], "instances", pipe.readlink().parent.name, "tracing_on")
    switch.write_text("0")
    write(replica, text)
    switch.write_text("1")


def page_order():
    chance = random.Random(1)
    return ((number, chance.randrange(PAGES)) for number in itertools.count(1))


@contextlib.contextmanager
def numbering_pages(path):
    """Keeps writing ascending numbers to random pages, each synced before the next."""
    stopped = threading.Event()

    def run():
        with path.open("r+b", 0) as file:
            for number, page in itertools.takewhile(lambda _: not stopped.is_set(), page_order()):
                os.pwrite(file.fileno(), number.to_bytes(8) * 512, page * 4096)
                os.fdatasync(file.fileno())

    durable.write(path, bytes(PAGES * 4096))
    (thread := threading.Thread(target=run)).start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


def test_each_copy_of_a_busy_volume_is_its_state_at_one_moment(pair, tmp_path):
    source, copy = pair
    parent, newest, checked = ONE, [], tmp_path / "checked"
    with numbering_pages(source.driver.data / "pages"):
        for turn in range(scaled(4, 40)):
            point = f"copy-1{turn:05}"
            trio.run(send, source, copy, point, parent if turn % 3 else "")
            parent = point
            subprocess.run(["cp", image(copy), checked], check=True)
            subprocess.run(["e2fsck", "-p", "-Ejournal_only", checked], check=True, capture_output=True)
            subprocess.run(["e2fsck", "-fn", checked], check=True, capture_output=True)
            data = subprocess.run(["debugfs", "-R", "cat /data/pages", checked], check=True, capture_output=True).stdout
            found = [int.from_bytes(data[page * 4096 : page * 4096 + 8]) for page in range(PAGES)]
            expected = {page: number for number, page in itertools.islice(page_order(), max(found))}
            assert found == [expected.get(page, 0) for page in range(PAGES)]
            newest.append(max(found))
    assert newest[0] < newest[-1]
    trio.run(send, source, copy, f"copy-200000{FINAL}", parent)
    assert are_equal(source, copy)


def test_only_changes_are_sent_after_an_unmount_a_restart_and_a_move(pair):
    source, copy = pair
    write(source, "two")
    trio.run(source.driver.unmount)
    trio.run(source.driver.mount)
    source.driver = Tracked(source.driver.volume, source.driver.folder, source.driver.mount_point)
    assert trio.run(send, source, copy, TWO + FINAL, ONE) < FEW_BYTES
    trio.run(source.release, TWO + FINAL)
    assert text_after_takeover(copy) == "two"
    write(copy, "three")
    assert trio.run(send, copy, source, THREE + FINAL, TWO + FINAL) < FEW_BYTES
    assert are_equal(source, copy)


def test_after_a_failover_no_host_builds_on_a_point_that_may_differ_between_copies(pair):
    trio.run(pair[1].activate)
    assert not trio.run(pair[1].driver.points)


def missed_write(source):
    write_unseen(source, "new")


def missed_write_before_an_unmount(source):
    write_unseen(source, "new")
    trio.run(source.driver.unmount)


def tracker_killed_while_frozen(source):
    with client.connected(image(source), source.driver.mount_point) as tracker:
        tracker("freeze")
        os.kill(tracker_id(source), signal.SIGKILL)
        with pytest.raises(NoTracker):
            tracker("thaw")
    trio.run(source.driver.points)
    write(source, "new")


def changed_by_hand(source):
    write(source, "new")
    trio.run(source.driver.unmount)
    subprocess.run(["e2label", image(source), "mine"], check=True)
    trio.run(source.driver.mount)


def damaged_list(source):
    write(source, "new")
    trio.run(source.driver.unmount)
    (source.driver.folder / "changes.json").write_text("{")


@pytest.mark.parametrize(
    "mishap", [missed_write, missed_write_before_an_unmount, tracker_killed_while_frozen, changed_by_hand, damaged_list]
)
def test_unknown_changes_lead_to_a_full_transfer(pair, mishap):
    source, copy = pair
    mishap(source)
    with pytest.raises(StorageFailure, match="sent in full"):
        trio.run(send, source, copy, TWO, ONE)
    assert ONE not in trio.run(source.driver.points)
    trio.run(send, source, copy, THREE)
    assert trio.run(send, source, copy, THREE + FINAL, THREE) < FEW_BYTES
    assert are_equal(source, copy)
    assert text_after_takeover(copy) == "new"


def test_a_copy_that_was_written_to_takes_only_a_full_transfer(pair):
    source, copy = pair
    trio.run(copy.driver.mount)
    (copy.driver.data / "stray").write_bytes(os.urandom(LARGE_BYTES))
    with pytest.raises(StorageFailure, match="sent in full"):
        trio.run(send, source, copy, TWO, ONE)
    assert not trio.run(copy.driver.points)
    trio.run(send, source, copy, THREE + FINAL)
    assert are_equal(source, copy)


def test_a_full_pool_keeps_the_copy_whole_and_needs_room_only_for_differences(pair):
    source, copy = pair
    pool = copy.driver.folder.parent
    with (pool / "filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, os.statvfs(pool).f_bavail * os.statvfs(pool).f_frsize - 2 * FEW_BYTES)
    write(source, "two")
    assert trio.run(send, source, copy, TWO) > LARGE_BYTES
    write(source, "3" * 3 * LARGE_BYTES)
    with pytest.raises(StorageFailure, match=r"no room|No space"):
        trio.run(send, source, copy, THREE, TWO)
    assert not (copy.driver.folder / "incoming").exists()
    assert text_after_takeover(copy) == "two"


@pytest.mark.parametrize(("renames", "expected"), [(0, "two"), (1, "two"), (2, "three"), (3, "three"), (4, "three")])
def test_a_power_cut_during_an_update_leaves_the_old_or_the_new_copy(pair, monkeypatch, renames, expected):
    source, copy = pair
    pool, rename, done = copy.driver.folder.parent, durable.rename, itertools.count()

    def rename_until_the_cut(old, new):
        if next(done) == renames:
            raise InterruptedError
        rename(old, new)

    async def commit_until_the_cut(point):
        with monkeypatch.context() as patched:
            patched.setattr(durable, "rename", rename_until_the_cut)
            receiver.commit(copy.driver.folder, point)
        raise InterruptedError

    write(source, "two")
    trio.run(send, source, copy, TWO, ONE)
    write(source, "three")
    monkeypatch.setattr(copy.driver, "received", commit_until_the_cut)
    with pytest.raises(InterruptedError):
        trio.run(send, source, copy, THREE + FINAL, TWO)
    disks.stop(pool, commit_journal=False)
    disks.restart(pool)
    assert text_after_takeover(copy) == expected
    assert not [*copy.driver.folder.glob("incoming"), *copy.driver.folder.glob(f"*{receiver.JOURNAL}")]


def test_a_copy_whose_update_cannot_be_finished_does_not_count_and_is_replaced(pair):
    source, copy = pair
    image(copy).rename(copy.driver.folder / receiver.PATCHING)
    (copy.driver.folder / f"{TWO}{receiver.JOURNAL}").write_text("damaged")
    assert not trio.run(copy.driver.is_whole) and not trio.run(copy.driver.points)
    with pytest.raises(StorageFailure, match="broke off"):
        trio.run(copy.activate)
    trio.run(send, source, copy, THREE + FINAL)
    assert are_equal(source, copy)


def test_blocks_that_a_pause_has_no_time_for_stay_unsent(pair):
    blocks, written = Blocks(), []
    blocks.add(0, 40 << 20)
    Reader(image(pair[0])).copy(blocks, written.append, until_s=0)
    assert (blocks.size_bytes, b"".join(written)) == (40 << 20, b"")


def test_a_sender_that_ends_leaves_nothing_frozen(pair):
    source, _ = pair
    with client.connected(image(source), source.driver.mount_point) as tracker:
        tracker("freeze")
    assert (source.driver.data / "small").write_text("thawed")


def test_a_mount_ends_the_transfer_of_a_final_point_which_is_then_never_sent(pair):
    source, copy = pair

    async def main():
        await source.driver.mark(TWO + FINAL)
        async with trio.open_nursery() as nursery:
            with pytest.raises(StorageFailure, match="during the transfer"):
                async with source.driver.sending(TWO + FINAL, "") as stream:
                    await stream.receive_some()
                    nursery.start_soon(source.driver.mount)
                    await trio.sleep_forever()
        with pytest.raises(StorageFailure, match="has changed"):
            await send(source, copy, TWO + FINAL, ONE)

    trio.run(main)


def test_the_copy_follows_a_volume_that_grows(pair):
    source, copy = pair
    for each in pair:
        each.driver.volume.storage.size_bytes = 80 << 20
    trio.run(source.driver.grow, False)
    trio.run(send, source, copy, TWO + FINAL, "".join(trio.run(source.driver.points)))
    assert are_equal(source, copy)
    trio.run(copy.activate)
    assert copy.driver.space().f_blocks * 4096 > SIZE_BYTES


def test_a_volume_mounts_without_a_tracker_and_says_why_it_has_no_copy(pair, monkeypatch):
    source, _ = pair
    trio.run(source.driver.unmount)
    with monkeypatch.context() as patched:
        patched.setattr(client, "python_command", lambda *_: ["echo", "no tracefs"])
        trio.run(source.driver.mount)
        write(source, "two")
        with pytest.raises(StorageFailure, match=r"cannot be tracked \(no tracefs\)"):
            trio.run(source.driver.mark, TWO)
    assert not trio.run(source.driver.points)
