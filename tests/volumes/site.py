"""A lab whose hosts have disk pools, and tasks that write numbered records."""

from __future__ import annotations

import contextlib
import itertools
import json
import subprocess
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from proto.process import durable
from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import keep_logs, make_lab

DISK_BYTES = 32 << 30
# Each record goes to the volume, and then to a file that all hosts share: that one has the order of all writes.
WRITER = """
import os, signal, time, zlib
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
log = os.open("/data/log", os.O_RDWR | os.O_CREAT | os.O_APPEND)
witness = os.open("/witness/" + os.environ["APP"], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
number, writer = os.fstat(log).st_size // 64, os.urandom(8).hex()
while signal.SIGTERM not in signal.sigpending():
    text = "%010d %010d %s %015d" % (int(os.environ["FAIRWAY_FENCE"]), number, writer, time.time() * 1000)
    line = ("%s %08x\\n" % (text, zlib.crc32(text.encode()))).encode()
    os.write(log, line)
    os.fsync(log)
    os.write(witness, line)
    number += 1
    time.sleep(0.05)
"""


class Record(NamedTuple):
    fence: int
    number: int
    writer: str
    unix_ms: int


def records(text: str) -> list[Record]:
    found = []
    for line in text.splitlines():
        fence, number, writer, unix_ms, checksum = line.split()
        assert int(checksum, 16) == zlib.crc32(line[:-9].encode()), line
        found.append(Record(int(fence), int(number), writer, int(unix_ms)))
    return found


class Site(Cluster):
    def app(self, name: str, volumes: dict[str, Any], host: str = "", ok: bool = True, **service: Any) -> str:
        """One service `s` with each volume at /NAME; `disk` at /dev/disk."""
        mounts = [f"{each}:{'/dev' * (each == 'disk')}/{each}" for each in volumes] + service.pop("mounts", [])
        spec = {"image": "shop-api:1", "entrypoint": ["sleep", "1d"], "init": True, "volumes": mounts, **service}
        if host:
            spec["deploy"] = {"placement": {"constraints": [f"node.hostname == {host}"]}}
        done = self.deploy(json.dumps({"name": name, "services": {"s": spec}, "volumes": volumes}), ok=ok)
        return done.stdout + done.stderr

    def writer(self, name: str, **storage: Any) -> None:
        """Its volume is NAME/data.1."""
        data = {"driver": "image", "x-fairway": {"size": "300m", "copies": 1, "interval": "2s", **storage}}
        service = {"x-fairway": {"stateful": True}, "environment": {"APP": name}}
        service["deploy"] = {"restart_policy": {"window": "100ms"}}  # faults come faster than a back-off ends
        mounts = [f"{self.folder.parent}/witness:/witness"]
        self.app(name, {"data": data}, entrypoint=["python3", "-c", WRITER], mounts=mounts, **service)
        self.wait(lambda: bool(self.witnessed(name)) and self.copied(f"{name}/data.1"), f"{name} has a copy")

    def sh(self, app: str, script: str) -> str:
        return run_in_task(self, f"{app}/s", "sh", "-c", script).strip()

    def volumes(self, host: str = "host-1") -> dict[str, Any]:
        listed = self.json("volume", "ls", host=host)
        return {f"{each['app']}/{each['meta']['name']}".lstrip("/"): each for each in listed}

    def home(self, volume: str, host: str = "host-1") -> str:
        return self.node_names(host)[self.volumes(host)[volume]["node_id"]]

    def other(self, *hosts: str) -> str:
        return next(each for each in self.lab.hosts() if each not in hosts)

    def copied(self, volume: str) -> bool:
        found = self.volumes()[volume]
        whole = [each for each in found["copies"] if each["taken_unix_ms"] and not each["discard"]]
        return found["claim"]["state"] == "active" and len(whole) >= found["storage"]["copies"]

    def witnessed(self, app: str) -> list[Record]:
        """Fails where two tasks have written at once."""
        path = self.folder.parent / "witness" / app
        found = records(path.read_text()) if path.exists() else []
        turns = [key for key, _ in itertools.groupby(found, lambda each: (each.fence, each.writer))]
        assert len(turns) == len({*turns}), f"{app} had two writers at once: {turns[-6:]}"
        assert [fence for fence, _ in turns] == sorted(fence for fence, _ in turns), f"an old claim of {app} wrote"
        return found

    def stored(self, app: str) -> list[Record]:
        """Fails where the volume's records have a gap."""
        found = records(self.sh(app, "cat /data/log"))
        assert [each.number for each in found] == [*range(len(found))]
        return found


def _run(*command: object) -> str:
    return subprocess.run([*map(str, command)], check=True, text=True, stdout=subprocess.PIPE).stdout.strip()


@contextlib.contextmanager
def site_with_pools(folder: Path, pool_bytes: int = 2 << 30) -> Iterator[Site]:
    """Each host has a disk with xfs that loses unsynced writes in a power cut, and on it the pools `default` and `fast`
    (FOLDER/disk/HOST leads there). host-2 also has a raw device."""
    with contextlib.ExitStack() as stack:
        for name in ("disk", "witness", "project"):
            (folder / name).mkdir()
        _run("truncate", "--size", "8M", folder / "raw.img")
        device = _run("losetup", "--find", "--show", folder / "raw.img")
        stack.callback(_run, "losetup", "--detach", device)
        settings = {}
        for host, more in {"host-1": {}, "host-2": {"raw": device}, "host-3": {}}.items():
            settings[host] = (
                f'[storage]\nallowed_bind_mounts = ["{folder}/witness"]\n'
                f'[[storage.pools]]\nname = "fast"\npath = "/var/lib/fairway/fast"\n'
                f'classes = ["ssd"]\nsize_bytes = {pool_bytes}\n'
            ) + "".join(f'[[storage.pools]]\nname = "{name}"\npath = "{path}"\n' for name, path in more.items())
        lab = stack.enter_context(make_lab(3, timing="", settings=settings, disk_bytes=DISK_BYTES))
        for host in lab.hosts():
            durable.make_folder(lab.paths.disk(host) / "fast")
            (folder / "disk" / host).symlink_to(lab.paths.disk(host) / "fast")
        site = Site(lab, folder / "project")
        site.load_image("shop-api")
        site.wait(lambda: not any(each["problem"] for each in site.json("volume", "pools")), "all pools work")
        try:
            yield site
        finally:
            for host in itertools.filterfalse(lab.is_on, lab.hosts()):
                lab.start(host)
            keep_logs(lab)
