"""Hosts that join by `[join] addresses`, and hosts that the cluster forgets when they are gone."""

from __future__ import annotations

import dataclasses
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from daemon.network.sites.agent import TunnelAgent
from daemon.node.config.sections import JoinConfig
from proto import objects_pb2 as objects
from tests.simulated.judge.record import Rule
from tests.simulated.volumes import Data, compose
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.regions import World

NOBODY = [f"198.18.9.{number}" for number in range(1, 9)]


def token_file(cluster: Cluster) -> Path:
    return cluster.folder / "join-token"


def give_token(cluster: Cluster, *options: str, role: str = "worker") -> None:
    text = cluster.fairway("token", "create", "--role", role, "-q", *options).stdout
    token_file(cluster).touch(0o600)
    token_file(cluster).write_text(text)


def newcomer(cluster: Cluster, *addresses: str, **more: object) -> Host:
    places = addresses or (cluster.hosts[0].address,)
    return cluster.new_host(join=JoinConfig(addresses=places, token_file=token_file(cluster), **more))


def wait_status(cluster: Cluster, host: Host, words: str) -> None:
    cluster.poll(lambda: words in cluster.fairway("status", host=host, ok=False).stdout, f"status: {words}", every_s=3)


def wait_in(cluster: Cluster, *hosts: Host, seconds_max: float = 45) -> None:
    def ready() -> bool:
        return all((node := cluster.node(host)) and node.state == objects.NODE_STATE_READY for host in hosts)

    cluster.wait_stored(ready, "the hosts are in", seconds_max)


def restart(cluster: Cluster, host: Host, change: Callable[[], object]) -> None:
    host.cut_power()
    cluster.sleep(0.1)
    change()
    host.power_on()


def test_hosts_wait_for_token_and_name_and_pass_over_dead_records(single: Cluster) -> None:
    host = newcomer(single, "voters.test", labels=("zone=b",))
    wait_status(single, host, "waits for a token in")
    give_token(single)
    wait_status(single, host, "the name voters.test cannot be resolved")
    single.links.names["voters.test"] = [host.address]
    wait_status(single, host, "connection refused")
    single.links.names["voters.test"] = [*NOBODY, host.address, single.hosts[0].address]
    wait_in(single, host, seconds_max=15)
    assert single.node(host).meta.labels["zone"] == "b"


def test_a_program_that_hangs_delays_no_other_entry(single: Cluster) -> None:
    give_token(single)
    single.links.programs |= {"/hangs": None, "/fails": b"password=hunter2"}
    failing = newcomer(single, "exec:/fails --key hunter2", "exec:/missing")
    wait_status(single, failing, "/fails printed something other than addresses; /missing cannot be run")
    assert "hunter2" not in "".join(single.story())
    single.links.programs["/lists"] = f"{NOBODY[0]}\r\n{single.hosts[0].address}:7445\r\n".encode()
    wait_in(single, newcomer(single, "exec:/hangs", "exec:/lists"), seconds_max=5)


@pytest.mark.release
def test_on_the_lan_a_host_joins_only_the_cluster_of_its_token(make_world: Callable[..., World]) -> None:
    world = make_world(ours=1, theirs=1)
    ours, theirs = world["ours"], world["theirs"]

    def announce(host: Host) -> None:
        restart(ours, host, lambda: setattr(host, "config", dataclasses.replace(host.config, join=announcing)))

    announcing = JoinConfig(announce=True)
    give_token(ours)
    host = newcomer(ours, "lan")
    wait_status(ours, host, "voters need `announce = true`")
    announce(theirs.hosts[0])
    wait_status(ours, host, "belongs to another cluster")
    announce(ours.hosts[0])
    wait_in(ours, host)
    assert len(theirs.store.table(objects.Node)) == 1


@pytest.mark.release
def test_an_expired_token_is_named_and_a_new_one_is_taken_at_once(single: Cluster) -> None:
    give_token(single, "--valid", "1s")
    single.sleep(2)
    host = newcomer(single)
    single.sleep(70)
    wait_status(single, host, "the join token has expired")
    give_token(single)
    wait_in(single, host, seconds_max=3)


@pytest.mark.parametrize("how", ["leave", "host rm"])
def test_a_host_that_is_out_stays_out_until_it_is_told_otherwise(single: Cluster, how: str) -> None:
    give_token(single)
    host = newcomer(single)
    wait_in(single, host)
    first = single.node(host).meta.id
    if how == "leave":
        single.fairway("leave", "--force", host=host)
    else:
        single.fairway("node", "rm", host.name, "--force")
    wait_status(single, host, "left the cluster simulated")
    restart(single, host, lambda: None)
    single.sleep(15)
    assert single.node(host) is None
    (host.config.host.state_folder / "left-cluster").unlink()
    wait_in(single, host)
    assert single.node(host).meta.id != first


@pytest.mark.release
def test_a_host_with_state_but_no_identity_stays_out(single: Cluster) -> None:
    single.judge.waive(Rule.CONVERGENCE)  # the host remains a member that is down
    give_token(single, role="voter")
    host = newcomer(single)
    wait_in(single, host)
    restart(single, host, lambda: shutil.rmtree(host.config.identity_folder))
    wait_status(single, host, "state of an earlier cluster")


def clone(cluster: Cluster, original: Host) -> Host:
    host = newcomer(cluster)
    source, target = original.config.identity_folder, host.config.identity_folder
    restart(cluster, host, lambda: shutil.copytree(source, target, dirs_exist_ok=True))
    return host


def test_copies_of_an_image_never_share_a_node(single: Cluster) -> None:
    give_token(single, "--valid", "1s")
    single.sleep(2)
    original = newcomer(single)
    wait_status(single, original, "has expired")  # it has made a key
    early = clone(single, original)
    give_token(single)
    wait_in(single, original, early)
    token = token_file(single).read_text().strip()
    late = clone(single, original)
    wait_status(single, late, f"its disk is a copy of that of {original.name}")
    refused = single.fairway("join", single.hosts[0].address, "--token", token, host=late, ok=False)
    assert "is a copy" in refused.stderr
    assert single.node(original).address == original.address
    restart(single, original, lambda: (original.config.identity_folder / "machine").write_text("an earlier mainboard"))
    single.wait_steady()
    single.fairway("leave", host=late)
    wait_in(single, late)


def test_a_namesake_gets_in_when_the_host_before_it_is_forgotten(single: Cluster) -> None:
    give_token(single, "--remove-after", "1m")
    old = newcomer(single)
    wait_in(single, old)
    assert "automatic after 1m" in single.fairway("node", "show", old.name).stdout
    old.cut_power()
    new = newcomer(single)
    named = dataclasses.replace(new.config, host=dataclasses.replace(new.config.host, name=old.name))
    restart(single, new, lambda: setattr(new, "config", named))
    wait_status(single, new, f"has a host named {old.name} already")
    waited_s = single.wait_stored(lambda: single.node(old) is None, "the old host is forgotten", 90)
    assert waited_s > 50
    single.wait_stored(lambda: single.node(old), "the new host is in", 35)
    assert single.node(old).address == new.address
    single.fairway("node", "rm", old.name, "--force")


@pytest.mark.release
def test_neither_a_volumes_host_nor_a_jump_of_the_clock_leads_to_a_removal(single: Cluster) -> None:
    give_token(single, "--remove-after", "1m")
    holder, plain = newcomer(single, labels=("disk=yes",)), newcomer(single)
    wait_in(single, holder, plain)
    single.load_image()
    single.deploy(compose("db", {"data": {}}, deploy={"placement": {"constraints": ["node.labels.disk == yes"]}}))
    holder.cut_power()
    plain.cut_power()
    single.sleep(15)
    single.hosts[0].jump_clock(3600)
    single.sleep(25)
    assert single.node(plain) is not None
    single.wait_stored(lambda: single.node(plain) is None, "the host without data is forgotten", 90)
    single.sleep(20)
    assert Data(single, "db/data").home is holder
    plain.power_on()
    wait_status(single, plain, "or was removed from it")


@pytest.mark.release
def test_no_host_of_a_site_with_kept_tasks_is_forgotten(single: Cluster) -> None:
    give_token(single, "--remove-after", "1m", "--label", "zone=shop")
    site = newcomer(single, labels=("till=yes",)), newcomer(single)
    wait_in(single, *site)
    single.load_image()
    till = "{image: 'static-web:1', x-fairway: {on_disconnect: keep}, deploy: {placement: {constraints: [%s]}}}"
    single.deploy(f"name: shop\nservices: {{till: {till % 'node.labels.till == yes'}}}")
    single.links.partition(list(site))
    single.sleep(90)
    single.links.heal()
    wait_in(single, *site)


def test_token_create_warns_of_voters_and_never_removes_them(single: Cluster) -> None:
    unasked = single.fairway("token", "create", "-q")
    assert unasked.stdout.startswith("fairway-voter-") and "gets the cluster's key" in unasked.stderr
    assert single.fairway("token", "create", "--role", "voter").stderr == ""
    assert "never removed" in single.fairway("token", "create", "--remove-after", "1h", ok=False).stderr
    printed = single.fairway("token", "create", "--role", "worker", "--cloud-init").stdout
    assert f'addresses = ["{single.hosts[0].address}:7445"]' in printed


def test_a_change_that_arrives_while_a_host_leaves_does_not_bring_its_network_back(
    single: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    (host,), remove = single.hosts, TunnelAgent.remove
    agent = host.daemon.parts.network_agent

    async def remove_slowly(tunnel: TunnelAgent) -> None:  # the step after the network's removal
        agent.changed()
        await trio.sleep(1)
        await remove(tunnel)

    monkeypatch.setattr(TunnelAgent, "remove", remove_slowly)
    assert host.kernel.applied is not None
    single.fairway("leave", "--force", host=host)
    assert host.kernel.applied is None
    single.forget_history()
