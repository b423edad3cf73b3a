"""A leader's stop and a restore, on a lab of its own. Other disasters are in tests/simulated/test_disaster.py."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from cli.printing import output
from proto import control_pb2, control_pb2_grpc
from tests.system.backups import PASSPHRASE, backup, join
from tests.system.cluster import APP, Cluster, Failed
from tests.system.conftest import make_lab

pytestmark = pytest.mark.lab

HOSTS = ("host-1", "host-2", "host-3")
MOTD = "from the project's folder"


@pytest.fixture(scope="module")
def disaster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three hosts with the site on them."""
    with make_lab(3) as lab:
        made = Cluster(lab, tmp_path_factory.mktemp("disaster"))
        (made.folder / "passphrase").write_text(PASSPHRASE + "\n")
        made.load_image("static-web")
        (made.folder / "motd").write_text(MOTD)
        made.deploy(APP.format(replicas=3).rstrip() + '\n    volumes: ["./motd:/etc/motd:ro"]\n')
        yield made


def status(cluster: Cluster, host: str) -> dict[str, Any]:
    """What `fairway raft status -o json` prints on a host; asked in this process, for it is asked often."""
    with grpc.insecure_channel(
        f"unix:{cluster.lab.socket(host)}", options=[("grpc.default_authority", "localhost")]
    ) as channel:
        try:
            reply = control_pb2_grpc.ControlStub(channel).RaftStatus(control_pb2.RaftStatusRequest(), timeout=20.0)
        except grpc.RpcError as error:
            raise Failed(f"raft status on {host}: {error}") from error
    return output.plain(reply)


def is_whole(cluster: Cluster, host: str, names: set[str]) -> bool:
    """Whether exactly these hosts vote and all of them are up and follow one leader."""
    found = status(cluster, host)
    up = {one["name"] for one in found["members"] if one["voter"] and one["role"] in ("leader", "follower")}
    return found["quorum"] and up == names


def test_a_leader_that_stops_hands_over_first(disaster: Cluster) -> None:
    leader = disaster.leader()
    other = next(host for host in HOSTS if host != leader)
    term = status(disaster, other)["term"]
    path = disaster.lab.paths.log(leader, "fairwayd")
    seen = path.stat().st_size
    os.kill(disaster.lab.process_ids(leader)["fairwayd"], signal.SIGTERM)
    disaster.wait(lambda: disaster.leader(other) != leader, "another host leads")
    # What a leader says when the election that it asked for is over; nobody waited for its heartbeats in vain.
    disaster.wait(lambda: b"leads now" in path.read_bytes()[seen:], "it has handed over")
    assert status(disaster, other)["term"] == term + 1, "it took one election"
    disaster.wait(lambda: is_whole(disaster, other, set(HOSTS)), "all three vote again")


def test_a_backup_is_restored_on_a_fresh_host_and_an_old_one_joins_it(disaster: Cluster) -> None:
    path = backup(disaster, "restore.backup")
    passphrase = str(disaster.folder / "passphrase")
    for host in HOSTS:
        disaster.lab.kill(host)
    fresh = disaster.lab.add_host()
    disaster.wait(
        lambda: disaster.fairway("status", host=fresh, ok=False).returncode == 0, "the fresh host's daemon answers"
    )
    arguments = ("restore", str(path), "--passphrase-file", passphrase)
    plan = disaster.json(*arguments, "--plan", host=fresh)
    assert any("only voter" in sentence for sentence in plan["kept"])
    damaged = path.with_suffix(".cut")
    damaged.write_bytes(path.read_bytes()[:-10])
    refused = disaster.fairway("restore", str(damaged), "--passphrase-file", passphrase, "--yes", host=fresh, ok=False)
    assert refused.returncode == 1
    assert "cut off" in refused.stderr
    disaster.fairway(*arguments, "--yes", host=fresh)
    disaster.wait(lambda: status(disaster, fresh)["quorum"], "the restored cluster works")
    disaster.wait(
        lambda: {app["app"]["meta"]["name"] for app in disaster.json("ls", host=fresh)} == {"site"}, "the app is known"
    )
    assert not any(task["status"]["ready"] for task in disaster.tasks("web", fresh)), "no host has said so"

    def has_files() -> bool:
        """By then nobody else is there who could have given them to the fresh host."""
        own = next(node for node, name in disaster.node_names(fresh).items() if name == fresh)
        images = disaster.json("image", "ls", "-a", host=fresh)
        return [own in image["node_ids"] for image in images if "project-files" in image["meta"]["name"]] == [True]

    disaster.wait(has_files, "the files of the app's project came with the backup")
    disaster.lab.start("host-1")
    refusals: list[str] = []

    def refused_as_a_member() -> bool:  # also by a daemon that is just starting
        refusals.append(disaster.fairway("init", host="host-1", ok=False).stderr)
        return "belongs to" in refusals[-1]

    disaster.wait(refused_as_a_member, "host-1's daemon answers")
    assert all("fairwayd" in each for each in refusals[:-1]), refusals
    token = disaster.fairway("token", "create", "-q", host=fresh).stdout.strip()
    address = disaster.lab.address(fresh)
    join(disaster, "host-1", address, token)
    disaster.wait(lambda: disaster.ready("web", 3, fresh), "the application runs again, with host-1's image")
    done = disaster.fairway("exec", "web", "--", "cat", "/etc/motd", host=fresh)
    assert done.stdout == MOTD
    disaster.wait(lambda: disaster.leader("host-1") == disaster.leader(fresh), "both follow one leader")
