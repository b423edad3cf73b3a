"""What a container uses and which processes it has, by the kernel's own files."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
import trio

from proto.hands_pb2 import TaskProcess
from proto.objects_pb2 import ContainerSpec, Resources
from runtime import cgroups as cgroup
from runtime.errors import NotFound
from runtime.inside.processes import processes_of
from runtime.inside.usage import Counters, read_counters, read_usage, usage_of
from runtime.model import LoadedImage, RuntimeSettings
from runtime.runtime import Runtime
from tests.runtime.conftest import drive, request_for, until

INTERFACES = """Inter-|   Receive                                        |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop
    lo:    1000      10    0    0    0     0          0         0     1000      10    0    0
  eth0:12345678     100    0    0    0     0          0         0      777      50    0    0
  eth1:      22       1    0    0    0     0          0         0        3       1    0    0
"""


def test_interfaces_are_added_up_without_the_loopback(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cgroup, "CGROUP_FOLDER", tmp_path)
    monkeypatch.setattr(cgroup.Groups, "interfaces", lambda _, process_id: INTERFACES if process_id == 1 else "")
    (tmp_path / "fairway/id1").mkdir(parents=True)
    (tmp_path / "fairway/id1/cpu.stat").write_text("usage_usec 1\n")
    (tmp_path / "fairway/id1/memory.stat").write_text("anon 1\n")
    groups = cgroup.Groups(cgroup.CgroupHost("v2", (), False), "/fairway")
    usage, ended = read_usage(groups, "id1", 1), read_counters(groups, "id1", 2)
    assert (usage.received_bytes, usage.sent_bytes) == (12345700, 780)
    assert ended is not None and ended.network is None


def test_version_2_of_control_groups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cgroup, "CGROUP_FOLDER", tmp_path)
    folder = tmp_path / "fairway" / "id1"
    folder.mkdir(parents=True)
    (folder / "cpu.stat").write_text("usage_usec 2500\nuser_usec 2000\n")
    (folder / "memory.current").write_text("1000\n")
    (folder / "memory.stat").write_text("anon 5\ninactive_file 300\n")
    (folder / "memory.max").write_text("max\n")
    (folder / "pids.current").write_text("7\n")
    (folder / "io.stat").write_text("8:0 rbytes=10 wbytes=20 rios=1\n7:1 rbytes=1 wbytes=2 dbytes=9\n7:2 \n")
    usage = read_usage(cgroup.Groups(cgroup.CgroupHost("v2", (), False), "/fairway"), "id1", 0)
    assert (usage.cpu_ns, usage.memory_bytes, usage.memory_limit_bytes) == (2_500_000, 700, 0)
    assert (usage.processes, usage.read_bytes, usage.written_bytes) == (7, 11, 22)

    (folder / "cpu.stat").write_text("usage_usec 2500\nnr_periods 9\nnr_throttled 4\nthrottled_usec 1500000\n")
    (folder / "memory.stat").write_text("anon_thp 1\nanon 5\nfile_mapped 2\nfile 600\n")
    (folder / "memory.events").write_text("oom 3\noom_kill 2\noom_group_kill 0\n")
    for seconds, name in enumerate(("cpu", "memory", "io"), 1):
        (folder / f"{name}.pressure").write_text(f"some avg10=0.00 total={seconds}000000\nfull avg10=0.00 total=1\n")
    counters = read_counters(cgroup.Groups(cgroup.CgroupHost("v2", (), False), "/fairway"), "id1", 0)
    assert counters is not None and counters.pressure == (1, 2, 3)
    assert (counters.cpu_periods, counters.throttled_periods, counters.throttled_s) == (9, 4, 1.5)
    assert (counters.memory_anonymous_bytes, counters.memory_cache_bytes, counters.oom_kills) == (5, 600, 2)


def at_work(shell: TaskProcess, child: TaskProcess) -> bool:
    return shell.cpu_millis > 100 and (child.command, child.cpu_millis) == ("sleep 1000", 0)


@pytest.mark.root
def test_a_container_that_works_is_seen_to(settings: RuntimeSettings, image: LoadedImage) -> None:
    resources = Resources(memory_limit_bytes=64 << 20)
    spec = ContainerSpec(user="1234")
    request = request_for(image, "sh", "-c", "sleep 1000 & while :; do :; done", spec=spec, resources=resources)

    async def body(runtime: Runtime) -> None:
        await runtime.create(request)
        host_id = await runtime.start(request.id)
        try:
            before = (await usage_of(runtime, [request.id, "other"]))[0]
            reply = await processes_of(runtime, request.id)
            while not (len(reply.processes) == 2 and at_work(*reply.processes)):  # a busy host gives it little
                reply = await processes_of(runtime, request.id)
            after = (await usage_of(runtime, [request.id]))[0]
            assert after.cpu_ns > before.cpu_ns and after.sampled_ns > before.sampled_ns
            assert after.memory_limit_bytes == 64 << 20 and 0 < after.memory_bytes < 64 << 20
            assert after.processes == 2
            first, second = reply.processes
            assert (first.id, first.parent, first.host_id, first.user) == (1, 0, host_id, "1234")
            assert "while :" in first.command and first.state in "RSD"
            assert second.parent == 1
        finally:
            await runtime.delete(request.id)
        with pytest.raises(NotFound):
            await processes_of(runtime, request.id)
        assert await usage_of(runtime, [request.id]) == []
        await trio.sleep(0)

    drive(settings, body)


@pytest.mark.root
def test_file_cache_in_use_is_not_unreclaimable_but_tmpfs_is(settings: RuntimeSettings, image: LoadedImage) -> None:
    script = (
        "dd if=/dev/zero of=/table bs=1M count=40 conv=fsync; cat /table /table /table >/dev/null; "
        "dd if=/dev/zero of=/dev/shm/kept bs=1M count=8; sleep 1000"
    )
    request = request_for(image, "sh", "-c", script)

    async def body(runtime: Runtime) -> None:
        def has_both() -> bool:
            counters = read_counters(runtime.cgroups, request.id, 0) or Counters()
            return counters.memory_cache_bytes > 46 << 20 and 7 << 20 < counters.memory_unreclaimable_bytes < 20 << 20

        await runtime.create(request)
        try:
            await runtime.start(request.id)
            await until(has_both)
        finally:
            await runtime.delete(request.id)

    drive(settings, body)


@pytest.mark.root
def test_zombies_are_listed_with_their_parent(settings: RuntimeSettings, image: LoadedImage) -> None:
    request = request_for(image, "sh", "-c", "sleep 1000 & exec sleep 2000")

    async def body(runtime: Runtime) -> None:
        await runtime.create(request)
        try:
            parent = await runtime.start(request.id)
            await until(lambda: Path(f"/proc/{parent}/cmdline").read_bytes().startswith(b"sleep"))
            (child,) = set(cgroup.process_ids(runtime.cgroups.of(request.id))) - {parent}
            os.kill(child, signal.SIGKILL)
            await until(lambda: cgroup.stat_fields(child)[0] == "Z")
            _, zombie = (await processes_of(runtime, request.id)).processes
            assert (zombie.host_id, zombie.state, zombie.parent) == (child, "Z", 1)
            assert zombie.command.endswith("<zombie of PID 1>")
        finally:
            await runtime.delete(request.id)

    drive(settings, body)
