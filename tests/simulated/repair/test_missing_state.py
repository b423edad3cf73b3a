"""A member whose state is missing at boot does not call itself new."""

from __future__ import annotations

import json
import shutil

import pytest


@pytest.fixture
def one(make_cluster):
    """Its only host is off, and its state lies beside the state folder."""
    cluster = make_cluster(hosts=1)
    host = cluster.leader()
    (host.folder / "versions").mkdir(exist_ok=True)  # as on an installed host
    host.cut_power()
    host.power_on()
    cluster.sleep(30)
    host.cut_power()
    (state := host.config.host.state_folder).rename(state.with_name("away"))
    state.mkdir()
    return cluster


def boot_without_disk(one):
    for file in (one.hosts[0].folder / "versions").glob("member-*"):
        file.write_text(json.dumps(json.loads(file.read_text()) | {"mount_point": "/mnt/data", "source": "/dev/sdx1"}))
    one.hosts[0].power_on()
    one.sleep(30)


def put_state_back(one):
    shutil.rmtree(state := one.hosts[0].config.host.state_folder)
    state.with_name("away").rename(state)


def said(one, *arguments):
    done = one.fairway(*arguments, host=one.hosts[0], ok=False)
    return " ".join((done.stdout + done.stderr).split())


def test_the_disk_is_named_and_the_host_goes_on_once_it_is_back(one):
    boot_without_disk(one)
    for command in ("status", "ls", "init"):
        assert "fairway init" not in said(one, command)
        assert "/dev/sdx1 is not mounted at /mnt/data" in said(one, command)
    put_state_back(one)
    one.sleep(30)
    assert one.json("status")["host"]["phase"] == "member"


def test_the_cluster_can_be_given_up(one):
    boot_without_disk(one)
    one.fairway("leave", "--force", host=one.hosts[0])
    assert "fairway init" in said(one, "status")
    one.forget_history()
    one.fairway("init", "--address", one.hosts[0].address)
    one.wait_steady()
    assert one.json("status")["host"]["phase"] == "member"


def test_an_emptied_folder_is_not_taken_for_a_new_host_either(one):
    one.hosts[0].power_on()
    one.sleep(30)
    assert "has no state" in said(one, "status") and "fairway init" not in said(one, "status")
    one.hosts[0].cut_power()
    put_state_back(one)
    one.hosts[0].power_on()
