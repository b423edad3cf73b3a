"""Each driver with each of its capabilities, and failover, on three hosts."""

from __future__ import annotations

import re
import tarfile
import time

import pytest

from spec.volumes.storage import LEASE_MS_DEFAULT
from tests.volumes import faults
from tests.volumes.site import records, site_with_pools

pytestmark = pytest.mark.lab

KIB_OF = "stat -f -c '%b %S' {} | awk '{{print $1 * $2 / 1024}}'"


@pytest.fixture(scope="module")
def pools(tmp_path_factory):
    with site_with_pools(tmp_path_factory.mktemp("pools")) as made:
        yield made


@pytest.fixture
def site(pools):
    yield pools
    pools.make_whole()
    for app in pools.json("ls"):
        pools.let_go(app["app"]["meta"]["name"])


def image(filesystem, size="300m", **more):
    return {"driver": "image", "x-fairway": {"size": size, "filesystem": filesystem, **more}}


def exported(site, volume, name, *options):
    path = site.folder / "export.tar.gz"
    site.fairway("volume", "export", volume, str(path), *options)
    with tarfile.open(path) as archive:
        return archive.extractfile(f"./{name}").read().decode()


def test_a_file_system_that_has_become_read_only_is_reported(site):
    site.app("stuck", {"data": image("ext4", "32m")})
    host, volume_id = site.home("stuck/data"), site.volumes()["stuck/data"]["meta"]["id"]

    def mounts():
        lines = site.lab.run_in(host, ["cat", "/proc/mounts"]).stdout.splitlines()
        return [line.split()[1] for line in lines if volume_id in line]

    def problems():
        return [each["name"] for each in site.json("why", "stuck")["problems"]]

    assert not site.lab.run_in(host, ["mount", "-o", "remount,ro", mounts()[0]]).returncode
    site.wait(lambda: problems() == ["volume-read-only"], "why names it")
    site.fairway("scale", "stuck/s=0")
    site.wait(lambda: not mounts(), "it is unmounted")
    site.fairway("scale", "stuck/s=1")
    site.wait(lambda: site.serving("stuck/s") and not problems(), "it is well again")
    site.sh("stuck", "touch /data/written")


def test_sizes_are_enforced_and_grow(site):
    volumes = {
        "ext4": image("ext4", "32m"),
        "xfs": image("xfs"),
        "btrfs": image("btrfs"),
        "memory": {"driver": "memory", "driver_opts": {"size": "8m"}},
    }
    site.app("sizes", volumes | {"plain": {}})
    script = "for v in ext4 xfs btrfs memory; do echo kept > /$v/first; sync /$v/first; "
    script += "fallocate -l 200M /$v/most 2>/dev/null; cat /dev/zero 2>&1 > /$v/rest; done; echo fine > /plain/a"
    assert site.sh("sizes", script).count("No space left on device") == 4

    def full():
        """The leader reports a full volume, until its host's next measurement replaces that with figures."""
        errors = [each for each in site.json("doctor", codes=(0, 5, 6))["findings"] if each["level"] == "error"]
        found = (
            re.match(r"volume sizes/(\w+)(: no space left| has [\d.]+% of its)", each["message"]) for each in errors
        )
        return {each[1] for each in found if each}

    site.wait(lambda: full() == volumes.keys(), "doctor names the full volumes")
    for name, size in (("xfs", "400m"), ("btrfs", "400m"), ("memory", "32m")):
        site.fairway("volume", "grow", f"sizes/{name}", size)
    site.sh(
        "sizes", "set -e; for v in xfs btrfs memory; do dd if=/dev/zero of=/$v/more bs=1M count=16 conv=fsync; done"
    )
    site.wait(lambda: not full() - {"ext4"}, "the volumes that have grown are sound")
    assert "cannot shrink" in site.refused("volume", "grow", "sizes/xfs", "350m")
    assert "left" in site.refused("volume", "grow", "sizes/xfs", "100000g")
    assert "cannot grow" in site.refused("volume", "grow", "sizes/plain", "1g")
    assert "cannot take snapshots" in site.refused("volume", "snapshot", "sizes/xfs")

    # Where the kernel cannot grow ext4 online, it grows between two tasks.
    said = site.app("sizes", volumes | {"ext4": image("ext4", "64m"), "plain": {}}, environment={"NEW": "1"})
    assert "volume xfs keeps its size of 400 MiB" in said
    *kept, kib = site.sh(
        "sizes", f"cat /ext4/first /xfs/first /btrfs/first /memory/first; {KIB_OF.format('/ext4')}"
    ).split()
    assert kept == ["kept"] * 4
    assert int(kib) > 50_000
    assert "its filesystem cannot change" in site.app("sizes", volumes | {"xfs": image("btrfs")}, ok=False)


def test_tasks_follow_pools_and_devices(site):
    site.app("raw", {"disk": {"driver": "block"}, "data": {"x-fairway": {"class": "ssd", "owner": "999:998"}}})
    assert site.home("raw/disk") == "host-2"
    assert (
        site.sh("raw", "echo hello | dd of=/dev/disk conv=fsync 2>/dev/null; touch /data/a; stat -c %u:%g /data")
        == "999:998"
    )
    assert (site.folder.parent / "raw.img").read_bytes().startswith(b"hello\n")
    assert list(site.folder.parent.glob("disk/host-2/*/data/a"))
    create = ("volume", "create", "second", "--node", "host-2", "--driver")
    assert "host-2 has no device with room left" in site.refused(*create, "block")
    assert "no pool fast with 3 GiB left" in site.refused(*create, "image", "--size", "3g", "--pool", "fast")
    assert "is used by raw/s" in site.refused("volume", "rm", "raw/disk")
    assert "the driver block" in site.refused("volume", "move", "raw/data", "host-1")
    assert [each["reserved_bytes"] for each in site.json("volume", "pools") if each["device"]] == [8 << 20]


def test_snapshots_restore_clone_export_and_import(site):
    site.app("snap", {"data": image("btrfs")})
    site.sh("snap", "echo one > /data/a")
    site.fairway("volume", "snapshot", "snap/data", "first")
    site.sh("snap", "echo two > /data/a")
    site.fairway("volume", "clone", "snap/data", "twin")
    assert "in use" in site.refused("volume", "restore", "snap/data", "first")
    assert "--snapshot or --live" in site.refused("volume", "export", "snap/data", str(site.folder / "none"))
    assert not (site.folder / "none").exists()
    assert exported(site, "snap/data", "a", "--snapshot", "first") == "one\n"
    site.fairway("scale", "snap/s=0")
    site.fairway("volume", "move", "snap/data", site.other(site.home("snap/data")))
    site.fairway("volume", "restore", "snap/data", "first")
    site.fairway("volume", "snapshot", "--rm", "snap/data", "first")
    assert not site.volumes()["snap/data"]["snapshots"]
    assert exported(site, "snap/data", "a") == "one\n"
    assert exported(site, "twin", "a") == "two\n"
    site.fairway("volume", "create", "filled", "--driver", "image", "--size", "16m")
    site.fairway("volume", "import", "filled", str(site.folder / "export.tar.gz"))
    assert exported(site, "filled", "a") == "two\n"
    assert "no volume 'data'" in site.refused("volume", "rm", "data")
    site.fairway("volume", "rm", "twin", "filled")


def test_the_volumes_of_a_task_move_together(site):
    site.app("moved", {"plain": {}, "ext4": image("ext4", "16m"), "xfs": image("xfs")})
    look = "cd /; md5sum plain/* ext4/* xfs/*; stat -c '%n %u %a %h %y' plain/* ext4/* xfs/*"
    fill = "for v in plain ext4 xfs; do cd /$v; head -c 2000000 /dev/urandom > a; ln a b; chown 7 a; done"
    before, first = site.sh("moved", f"{fill}; {look}"), site.home("moved/plain")
    site.fairway("volume", "move", "moved/plain", site.other(first))
    site.wait(lambda: site.ready("moved/s", 1, "host-1"), "it runs again")
    assert site.sh("moved", look) == before
    assert site.home("moved/xfs") == site.other(first)
    left = site.lab.paths.host_state(first) / "fairway/volumes" / site.volumes()["moved/plain"]["meta"]["id"]
    site.wait(lambda: not left.exists(), "the old host has deleted its data")


def test_one_command_gives_a_plain_volume_copies(site):
    site.app("notes", {"data": {}})
    look = "cd /data; md5sum *; stat -c '%n %u %a %Y' . *; stat -c %h a; [ $(du -k hole | cut -f1) -lt 100 ]"
    before = site.sh("notes", f"cd /data; date > a; ln a b; chown 7 a .; truncate -s 20M hole; {look}")
    copied = {"data": {"driver": "image", "x-fairway": {"size": "300m", "copies": 1, "interval": "4s"}}}
    command = site.app("notes", copied, ok=False).partition("deploy again: fairway ")[2].splitlines()[0]
    assert command == "volume convert notes/data --driver image --size 300m --copies 1 --interval 4s"
    site.fairway(*command.split())
    site.app("notes", copied)
    site.wait(lambda: site.copied("notes/data"), "it has a copy")
    assert site.sh("notes", look) == before

    file = site.folder / "notes.yaml"
    file.write_text("{name: notes, services: {s: {image: 'shop-api:1', volumes: ['data:/data']}}, volumes: {data: {}}}")
    site.fairway("down", "-f", str(file))
    assert "Removing its volumes: data" in site.fairway("down", "-v", "-f", str(file)).stdout
    assert "notes/data" not in site.volumes()


@pytest.mark.release
def test_copies_on_btrfs_become_copies_on_ext4(site):
    site.app("faster", {"data": image("btrfs", copies=1)})
    site.sh("faster", "echo kept > /data/file")
    site.app("faster", {"data": image("btrfs")})
    site.wait(lambda: not site.volumes()["faster/data"]["copies"], "the copy is removed")
    site.fairway("volume", "convert", "faster/data", "--driver", "image", "--size", "300m", "--filesystem", "ext4")
    site.app("faster", {"data": image("ext4", copies=1)})  # its tracker starts while it is mounted
    site.wait(lambda: site.copied("faster/data"), "it has a copy")
    first = site.home("faster/data")
    site.fairway("volume", "move", "faster/data", site.other(first))
    site.wait(lambda: site.ready("faster/s", 1, first), "it runs again")
    assert site.sh("faster", "cat /data/file") == "kept"


def test_a_drain_loses_nothing_and_a_stopped_daemon_is_fenced(site):
    apps = {"on-btrfs": {}, "on-xfs": {"filesystem": "xfs", "pool": "fast"}, "on-ext4": {"filesystem": "ext4"}}
    for app, options in apps.items():
        site.writer(app, lease="5s", **options)
    first = site.home("on-btrfs/data.1")
    for app in ("on-xfs", "on-ext4"):
        site.fairway("volume", "move", f"{app}/data.1", first)
    site.fairway("node", "cordon", site.other(first))
    site.fairway("node", "drain", first)
    second = site.other(first, site.other(first))
    for host in (first, site.other(first)):
        site.fairway("node", "activate", host)
    for app in apps:
        assert site.home(f"{app}/data.1") == second
        site.wait(lambda app=app: site.ready(f"{app}/s", 1, first) and site.copied(f"{app}/data.1"), "it runs again")
        acknowledged = site.witnessed(app)
        assert {*acknowledged} <= {*site.stored(app)}
    assert "fairway_volume_copy_lag_seconds{" in site.fairway("metrics", second).stdout

    fences = {app: site.volumes()[f"{app}/data.1"]["claim"]["number"] for app in apps}
    with faults.stopped_daemon(site, second):
        site.wait(lambda: all(site.witnessed(app)[-1].fence > fences[app] for app in apps), "another host writes")
        mounts = site.lab.run_in(second, ["cat", "/proc/mounts"]).stdout
        assert not any(site.volumes(first)[f"{app}/data.1"]["meta"]["id"] in mounts for app in apps)
    site.wait_steady()
    for app in apps:
        site.wait(lambda app=app: "killed by the fence" in site.fairway("ps", "-a", app).stdout, "ps says why")
        lost = f"{app}/{site.volumes()[f'{app}/data.1']['failover']['kept_as']}"
        assert lost.startswith(f"{app}/data.1@lost-")
        assert f"volume {lost}: set aside" in site.fairway("doctor", "--all", ok=False).stdout
        acknowledged = site.witnessed(app)
        assert {*acknowledged} <= {*site.stored(app), *records(exported(site, lost, "log"))}
        assert "s of changes are lost" in site.fairway("volume", "why", f"{app}/data.1").stdout
        assert "--force" in site.refused("volume", "rm", lost)
        site.fairway("volume", "rm", "--force", lost)


@pytest.mark.release
def test_a_task_outlasts_a_slow_control_plane_and_is_told_why_it_does_not(site):
    site.writer("slow")
    host = site.home("slow/data.1")

    def writes_beyond_its_lease():
        until_unix_ms = time.time() * 1000 + LEASE_MS_DEFAULT + 2_000
        site.wait(lambda: site.witnessed("slow")[-1].unix_ms > until_unix_ms, "it keeps writing")

    with faults.slow_restart(site, host):
        writes_beyond_its_lease()
    site.wait_steady()
    site.wait(lambda: site.ready("slow/s", 1, host), "it is ready")
    copy = site.node_names(host)[site.volumes()["slow/data.1"]["copies"][0]["node_id"]]
    with faults.no_leader(site):
        writes_beyond_its_lease()
        assert len({each.writer for each in site.witnessed("slow")}) == 1
        with faults.stopped_daemon(site, copy):
            look = ["sh", "-c", "ps -eo args | grep -c '^python3 -c'"]
            site.wait(lambda: site.lab.run_in(host, look, check=False).stdout.strip() == "0", "the fence kills it")
    site.wait_steady()
    why = (
        f"killed by the fence, because the lease of volume data.1 ran out: no leader answered for 10 s, nor did {copy}"
    )
    for command in (("ps", "-a", "slow"), ("volume", "why", "slow/data.1"), ("doctor",)):
        site.wait(lambda command=command: why in site.fairway(*command, ok=False).stdout, f"{command} says why")
    site.wait(lambda: len({each.writer for each in site.witnessed("slow")}) == 2, "another task writes")
    assert "failed" not in site.fairway("volume", "why", "slow/data.1").stdout


def test_removed_volumes_leave_nothing_but_the_trash(site):
    site.wait(lambda: not site.volumes(), "all volumes are gone")
    for host in site.lab.hosts():
        look = ["sh", "-c", "cat /proc/mounts; ps -eo args"]
        site.wait(
            lambda host=host, look=look: "fairway-volumes" not in site.lab.run_in(host, look).stdout,
            "no mount, no fence",
        )
    site.empty_trash()
    site.wait(
        lambda: {path.name for path in site.folder.parent.glob("disk/*/*")} <= {".spare"}, "the fast pools are empty"
    )
    for state in map(site.lab.paths.host_state, site.lab.hosts()):
        site.wait(lambda state=state: not list(state.glob("fairway/volumes/[!.]*")), "the default pool is empty")
