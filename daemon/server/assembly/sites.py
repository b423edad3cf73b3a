"""The feature of stretched clusters: connections follow the paths between sites, and the leader picks the relay."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from daemon.leader.loops import Loop, changes_to
from daemon.network.sites.relay import plan_relay
from daemon.network.sites.roster import stored_roster
from daemon.operations.join.roster_client import RosterClient
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.parts import Parts
from daemon.state.site_rules import is_any_stretched
from proto import objects_pb2 as objects


def paths(parts: Parts) -> Iterator[Feature]:
    voter, session = parts.voter, parts.link.connection

    async def rerouted(node_ids: Collection[str]) -> None:
        if voter is not None and any(node.meta.id in node_ids for node in parts.paths.voters()):
            voter.member.moved(parts.places.own_address())
        for node_id in node_ids:
            await parts.peers.forget(node_id)
        if session.leader is not None and session.leader.node_id in node_ids:
            session.moved()

    def stored_voters() -> Collection[objects.Node]:
        return stored_roster(voter.store, None).nodes if voter is not None and is_any_stretched(voter.store) else ()

    parts.tunnel.rerouted = rerouted
    client = RosterClient(
        parts.identity,
        parts.paths,
        parts.machine.sockets,
        stored_voters,
        lambda: session.connected,
        parts.agent.removed,
    )
    yield Feature(side_loops={"paths to the voters": client.run}, followers=[parts.paths.follow])
    if voter is not None:

        async def choose_relay() -> None:
            await voter.leading().writer.commit(plan_relay)

        wakes = changes_to("nodes")
        yield Feature(leader_loops=[Loop("relay", 10, choose_relay, wakes, settle_s=0.1, needed=is_any_stretched)])
