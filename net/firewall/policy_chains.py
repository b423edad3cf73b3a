"""Compiles policies into chains that enforce the verdicts of `net/firewall/policy.py`. Pure.

A group consists of the policies for one direction of a task and, for ingress, the task's networks. Each policy rule has
a chain, to which the group's chain jumps for each port.

A connection's first packet passes the base chain `limits`, which leads to the egress chain of the source's group. It
then passes `forward`, which leads to the ingress chain of the target's group. That happens on the target's host and,
for published ports, also on the host where the connection enters the cluster. Egress has its own hook so that accepted
packets continue to `forward`. This also makes updates faster, since the kernel walks every path through a hook's chains
when they change.

Chains are first built as abstract `Line`s, which tests can interpret, and then as nftables rules.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache

from net.addresses import PEER_DNS_ADDRESS
from net.firewall.policy import ApplicablePolicies
from net.netlink.packet_log import LOGGED_BYTES
from net.netlink.routes import pack_address
from net.nftables import expressions as nft
from net.nftables.families import Family
from net.nftables.ruleset import Chain, Rule
from net.policy import INGRESS, PROTOCOLS, Peer, Policy, PolicyPort, Selector
from proto.process.fault_boundary import Rejected
from proto.rules.addresses import parse_network

LOG_GROUP = 7447  # the NFLOG group
LOGGED_PER_SECOND = 10
LOGGED_BURST = 20
RULE_COUNTERS_MAX = 100  # the kernel allows 128 expressions in a rule
LOG_POLICIES_MAX = 4  # how many policies the log prefix names; a prefix has at most 127 characters

# The values of `Line.other`, the condition on the connection's other end. Each but CIDR is one fixed expression or set.
ITSELF = "itself"
HOST = "host"
SERVICE = "service"
CIDR = "cidr"
NETWORK = "network"
PUBLISHED = "published"
OUTSIDE = "outside"
PEER_DNS = "peer name server"
# The values of `Line.action`.
ACCEPT = "accept"
GOTO = "goto"
JUMP = "jump"
COUNT = "count"


@dataclass(frozen=True, slots=True)
class Line:
    """Describes a rule that performs `action` if all conditions match. COUNT continues with the next line."""

    comment: str
    action: str
    chain: str = ""  # the target of GOTO or JUMP, without the family's suffix
    port: PolicyPort | None = None
    other: str = ""  # the condition on the other end of the connection; empty: none
    peer: Peer | None = None  # for CIDR
    name: str = ""  # the set's name, for SERVICE and NETWORK
    policies: tuple[str, ...] = ()  # policy ids, for COUNT


@dataclass(frozen=True, slots=True)
class Membership:
    """Describes a network of a task."""

    ordinal: int  # the network's unique number
    closed: bool  # members reach each other only where a policy allows it
    ipv6_disabled: bool


@dataclass(frozen=True, slots=True)
class Group:
    """Identifies the tasks that share a chain. Remote tasks behind published ports have no `networks`."""

    direction: str
    applicable: ApplicablePolicies
    networks: tuple[Membership, ...] = ()

    @property
    def chain(self) -> str:
        return _group_name(self)


Lines = dict[str, list[Line]]


@lru_cache(maxsize=4096)
def _group_name(group: Group) -> str:
    parts = [str(group.applicable.dry_run), *(policy.policy_id for policy in group.applicable.policies)]
    parts += [f"{network.ordinal} {network.closed} {network.ipv6_disabled}" for network in group.networks]
    return f"{group.direction}_{_digest(' '.join(parts))}"


def peers_set(selector: Selector) -> str:
    """Returns the name of the set that holds the addresses of a selector's tasks."""
    return f"peers_{_digest(repr(selector) + selector.agrees_with)}"


def counter_name(policy_id: str) -> str:
    return f"policy_{policy_id}"


def policy_of_counter(name: str) -> str:
    return name.removeprefix("policy_")


def selectors(policy: Policy) -> Iterator[Selector]:
    """Yields the service selectors in the policy's rules."""
    for rules in (policy.ingress, policy.egress):
        for rule in rules or ():
            for peer in rule.peers:
                if peer.services is not None:
                    yield peer.services


def policy_lines(group: Group, *, ipv6: bool) -> Lines:
    """Returns the chains of a group and its rules for one family, by name without the family's suffix."""
    return _ingress_lines(group, ipv6) if group.direction == INGRESS else _egress_lines(group)


def _ingress_lines(group: Group, ipv6: bool) -> Lines:
    members = [network for network in group.networks if not (ipv6 and network.ipv6_disabled)]
    default_lines = [
        ("published", Line("", "", other=PUBLISHED)),
        ("from outside", Line("", "", other=OUTSIDE)),
        *(_member(network) for network in members if not network.closed),
    ]
    name = group.chain
    dry_run = group.applicable.dry_run
    lines: list[Line] = [
        Line("hosts themselves", ACCEPT, other=HOST),
        Line("a task reaches itself", ACCEPT, other=ITSELF),
    ]
    chains: Lines = {name: lines}
    if dry_run:
        # Dry-run policies change nothing. Count the traffic that is allowed without policies but matches no rule.
        lines += [
            Line(comment, GOTO, f"{name}_count", other=line.other, name=line.name) for comment, line in default_lines
        ]
        lines.append(Line("anyone else", GOTO, "stranger"))  # the chain for sources outside the task's networks
        lines = chains[f"{name}_count"] = []
    any_peer_chain = f"{name}_anyone"
    lines += _rules(group, chains, any_peer_chain)
    lines += _final_lines(group)
    if any(line.chain == any_peer_chain for line in lines):
        exposed_sources = default_lines[:2] + [_member(network) for network in members]
        chains[any_peer_chain] = [
            Line(comment, ACCEPT, other=line.other, name=line.name) for comment, line in exposed_sources
        ]
    return chains


def _member(network: Membership) -> tuple[str, Line]:
    line = Line("", "", other=NETWORK, name=f"net_{network.ordinal}")
    return f"members of network {network.ordinal}", line


def _egress_lines(group: Group) -> Lines:
    lines = [
        Line("the name servers of other hosts", ACCEPT, other=PEER_DNS),
        Line("a task reaches itself", ACCEPT, other=ITSELF),
    ]
    chains: Lines = {group.chain: lines}
    lines += _rules(group, chains, "")
    lines += _final_lines(group)
    return chains


def _rules(group: Group, chains: Lines, any_peer_chain: str) -> Iterator[Line]:
    """Yields the group's lines for each rule.

    Rules without peers jump to `any_peer_chain`, or accept if it is empty.
    """
    for policy in group.applicable.policies:
        for number, rule in enumerate(policy.rules(group.direction) or (), start=1):
            comment = f"rule {number} of {policy.name}"
            if rule.peers:
                name = f"policy_{policy.policy_id}_{group.direction}_{number}"
                chains[name] = [_peer_line(peer) for peer in rule.peers if peer.remote is None]
                verdict = (JUMP, name)
            elif any_peer_chain:
                verdict = (JUMP, any_peer_chain)
            else:
                verdict = (ACCEPT, "")
            for port in rule.ports or (None,):
                yield Line(comment + (f", {port}" if port is not None else ""), *verdict, port=port)


def _peer_line(peer: Peer) -> Line:
    if peer.services is not None:
        return Line(str(peer), ACCEPT, other=SERVICE, name=peers_set(peer.services))
    return Line(str(peer), ACCEPT, other=CIDR, peer=peer)


def _final_lines(group: Group) -> list[Line]:
    names = ", ".join(policy.name for policy in group.applicable.policies)
    ids = tuple(policy.policy_id for policy in group.applicable.policies)
    if group.applicable.dry_run:
        return [Line(f"would be denied by {names}", COUNT, policies=ids), Line("goes on", ACCEPT)]
    return [Line(f"denied by {names}", COUNT, policies=ids), Line("no rule allows it", GOTO, "not_allowed")]


def nft_chains(group: Group, families: tuple[Family, ...]) -> dict[str, Chain]:
    """Compiles the group's lines into nftables chains."""
    chains: dict[str, Chain] = {}
    for family in families:
        for name, lines in policy_lines(group, ipv6=family.is_ipv6).items():
            rules: list[Rule] = []
            if name == group.chain and not family.is_ipv6:
                rules.append(_rule("its number has led here", nft.load(bytes(4)) + nft.set_mark()))
            if not family.is_ipv6 and len(families) > 1 and name == group.chain:
                ipv6 = families[1]
                rules.append(_rule("IPv6", ipv6.only() + nft.verdict(nft.GOTO, name + ipv6.suffix)))
            for line in lines:
                rules += _nft_rules(line, group.direction, family)
            chains[name + family.suffix] = Chain(tuple(rules))
    return chains


def _rule(comment: str, expressions: bytes) -> Rule:
    return Rule(comment.encode()[:100].decode(errors="ignore"), expressions)


def _nft_rules(line: Line, direction: str, family: Family) -> Iterator[Rule]:
    if line.peer is not None and (":" in line.peer.cidr) != family.is_ipv6:
        return
    if line.other == PEER_DNS and family.is_ipv6:
        return
    match = _port(line.port) + _match_other_end(line, direction, family)
    if line.action == COUNT:
        counters = [nft.count(counter_name(policy_id)) for policy_id in line.policies]
        for start in range(0, len(counters), RULE_COUNTERS_MAX):
            yield _rule(line.comment, match + b"".join(counters[start : start + RULE_COUNTERS_MAX]))
        prefix = "fairway " + " ".join(line.policies[:LOG_POLICIES_MAX])
        log = nft.limit(LOGGED_PER_SECOND, LOGGED_BURST) + nft.log(LOG_GROUP, prefix, LOGGED_BYTES)
        yield _rule("tell fairwayd of some", match + log)
        return
    yield _rule(line.comment, match + _verdict(line, family))


def _verdict(line: Line, family: Family) -> bytes:
    if line.action == ACCEPT:
        return nft.verdict(nft.ACCEPT)
    chain = line.chain if line.chain == "not_allowed" else line.chain + family.suffix
    return nft.verdict(nft.JUMP if line.action == JUMP else nft.GOTO, chain)


def _port(port: PolicyPort | None) -> bytes:
    if port is None:
        return b""
    protocol = nft.meta(nft.META_L4PROTO) + nft.compare(bytes([PROTOCOLS[port.protocol]]))
    if not port.first:
        return protocol
    return protocol + nft.destination_port(nft.FIRST) + nft.in_port_range(port.first, port.last)


def _match_other_end(line: Line, direction: str, family: Family) -> bytes:
    ingress = direction == INGRESS
    other_in = family.source_in if ingress else family.destination_in
    pool = family.from_pool if ingress else family.to_pool
    match line.other:
        case "":
            return b""
        case "host":
            return other_in("tunnels")
        case "itself":
            return family.to_itself()
        case "service" | "network":
            return other_in(line.name)
        case "published":
            return to_published_port(family)
        case "outside":
            return pool(family.host_pool, outside=True)
        case "peer name server":
            return family.original_destination() + nft.compare(pack_address(PEER_DNS_ADDRESS))
        case "cidr" if line.peer is not None:
            address = family.source() if ingress else family.destination()
            excepted = b"".join(address + nft.in_cidr(_cidr(cidr), outside=True) for cidr in line.peer.excepted)
            return pool(family.host_pool, outside=True) + pool(_cidr(line.peer.cidr)) + excepted
    raise ValueError(f"{line.other!r} is nothing that a line can ask for")


def _cidr(text: str) -> str:
    """Normalizes a CIDR. Older versions stored networks with a zone, and the API accepts a bare address."""
    try:
        return str(parse_network(text))
    except ValueError as error:
        raise Rejected(str(error)) from None


def to_published_port(family: Family) -> bytes:
    """Matches connections to a published port: those that were redirected but not addressed to a VIP."""
    redirected = nft.connection_has(nft.CT_STATUS, nft.STATUS_DNAT)
    return redirected + family.original_destination() + nft.in_cidr(family.vip_pool, outside=True)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]
