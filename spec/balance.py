"""Defines `balance`, a service's load balancing, and `policy`, its network policy.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping, `Parts` a
list of them. With `restarts=False`, a change replaces no tasks. `at` is the key being checked, and collects its errors.
"""

from __future__ import annotations

import re
from typing import Any

from proto import objects_pb2 as objects
from proto.rules.addresses import parse_network
from spec.exports import REGION
from spec.kinds import Choice, Custom, Flag, Integer, Pairs, Schema, Text, elements, one_of, text_of
from spec.network import PROTOCOLS
from spec.placement import CONSTRAINT
from spec.problems import KeyPath
from spec.table import NO_VALUE, Field, Part, Parts, Table

POLICIES = {
    "random": objects.BALANCE_POLICY_RANDOM,
    "round-robin": objects.BALANCE_POLICY_ROUND_ROBIN,
    "weighted": objects.BALANCE_POLICY_WEIGHTED,
    "source-hash": objects.BALANCE_POLICY_SOURCE_HASH,
    "least-loaded": objects.BALANCE_POLICY_LEAST_LOADED,
}
LOADS = {"connections": objects.LOAD_MEASURE_CONNECTIONS, "cpu": objects.LOAD_MEASURE_CPU}
WEIGHTS_MAX = 32
WEIGHT_MAX = 100
RULES_MAX = 64
PEERS_MAX = 64
PORTS_MAX = 32
LABELS_MAX = 16
EXCEPTED_MAX = 24  # ranges in `except`; all go into one rule, which the kernel limits to 128 expressions and 4 KiB
_PORT = re.compile(r"(?:(?P<before>[a-z]+)/)?(?P<first>[0-9]{1,5})(?:-(?P<last>[0-9]{1,5}))?(?:/(?P<after>[a-z]+))?")

_WEIGHT = Table(
    Field("constraint", "constraint", CONSTRAINT, 'Hosts that get the weight, such as "node.labels.size == big"'),
    Field("weight", "weight", Integer(1, WEIGHT_MAX), "Weight of the tasks on these hosts"),
)


class _Weights(Parts):
    def check(self, value: Any, at: KeyPath) -> None:
        for index, weight in enumerate(value):
            if not weight.constraint or not weight.weight:
                at[index].refuse("needs constraint and weight")
        super().check(value, at)


_BALANCE = Table(
    Field("policy", "policy", Choice(POLICIES), "How connections are spread over tasks; `random` by default"),
    Field("local_first", "local_first", Flag(), "Prefer tasks on the client's host, then those in its zone"),
    Field(
        "weights",
        "weights",
        _Weights(_WEIGHT, count_max=WEIGHTS_MAX, what="weights"),
        "Weights for `weighted`, by the task's host",
    ),
    Field("load", "load", Choice(LOADS), "Measure for `least-loaded`"),
)


class _Balance(Part):
    def check(self, value: Any, at: KeyPath) -> None:
        policy = Choice(POLICIES).format_value(value.policy)
        if policy == "weighted" and not value.weights:
            at.refuse("has policy weighted and no weights")
        if policy != "weighted" and value.weights:
            at["weights"].refuse(f"has no effect with policy {policy}; use policy: weighted")
        if policy != "least-loaded" and value.load:
            at["load"].refuse(f"has no effect with policy {policy}; use policy: least-loaded")
        super().check(value, at)

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        old_text, new_text = (self._format_balance(balance or objects.Balance()) for balance in (old, new))
        return [f"{label} {old_text} -> {new_text}" if old_text != new_text else "weights of balancing changed"]

    def _format_balance(self, value: Any) -> str:
        return Choice(POLICIES).format_value(value.policy) + (", local first" if value.local_first else "")


def _read_selector(value: Any, selector: Any, at: KeyPath) -> None:
    """Reads a selector from the keys `service` (SERVICE or APP/SERVICE), `app`, `tenant` and `labels`."""
    for key in sorted(value):
        if value[key] in (None, "") or (len(value) == 1 and value[key] in ({}, [])):
            at[key].refuse(f"{NO_VALUE} to match any")
    app, slash, name = text_of(value.get("service")).rpartition("/")
    if slash and "app" in value:
        at["service"].refuse("already contains the app; remove app")
    elif slash and not (app and name):
        at["service"].refuse("must be SERVICE or APP/SERVICE")
    selector_app = app or text_of(value.get("app"))
    selector.service = name
    selector.app = selector_app
    selector.tenant = text_of(value.get("tenant"))
    labels = value.get("labels")
    Pairs(value_required=isinstance(labels, dict)).fill(labels, selector, "labels", at["labels"])


_PEER_KEYS = ("app", "cidr", "except", "labels", "region", "service", "tenant")


def _read_peer(value: Any, peer: Any, at: KeyPath) -> None:
    if not isinstance(value, dict):
        at.refuse(f"must have one of {', '.join(_PEER_KEYS)}")
        return
    for key in value.keys() - set(_PEER_KEYS):
        at[key].refuse("is not supported by Fairway")
    if "cidr" not in value:
        if "except" in value:
            at["except"].refuse("needs cidr")
        selector = peer.remote if "region" in value else peer.services
        selector.SetInParent()
        _read_selector(value, selector, at)
        peer.region = text_of(value.get("region"))
        return
    if value.keys() - {"cidr", "except"}:
        at.refuse("combines addresses and services; use two peers")
    if value.get("except", ()) is None:
        at["except"].refuse(NO_VALUE)
    peer.cidr = _normalize_cidr(text_of(value["cidr"]))
    for _, cidr in elements(value.get("except"), at["except"], single=True):
        getattr(peer, "except").append(_normalize_cidr(text_of(cidr)))


def _normalize_cidr(text: str) -> str:
    """Normalizes a network or single address to CIDR notation. Leaves invalid text for validation to reject."""
    try:
        return str(parse_network(text.strip()))
    except ValueError:
        return text


def _check_peer(peer: Any, at: KeyPath) -> None:
    exceptions = list(getattr(peer, "except"))
    if peer.HasField("remote") or peer.region:
        _check_remote(peer, at)
        return
    if peer.HasField("services"):
        if peer.cidr or exceptions:
            at.refuse("combines addresses and services; use two peers")
        if len(peer.services.labels) > LABELS_MAX:
            at["labels"].refuse(f"has more than {LABELS_MAX} labels")
        return
    if len(exceptions) > EXCEPTED_MAX:
        at["except"].refuse(
            f"has {len(exceptions)} ranges; the limit is {EXCEPTED_MAX}, so split cidr into several peers"
        )
    networks: list[Any] = []
    for text in (peer.cidr, *exceptions):
        try:
            networks.append(parse_network(text))
        except ValueError as error:
            at["except" if networks else "cidr"].refuse(
                f"{text!r} is not a range of addresses such as 192.0.2.0/24 ({error})"
            )
            return
    outer, *inner = networks
    for subnet in inner:
        if subnet.version != outer.version or not subnet.subnet_of(outer):
            at["except"].refuse(f"{subnet} is not within {outer}")


def _check_remote(peer: Any, at: KeyPath) -> None:
    if peer.HasField("services") or peer.cidr or getattr(peer, "except") or not peer.HasField("remote"):
        at.refuse("combines services of another region with other peers; use two peers")
    if peer.remote.labels:
        at["labels"].refuse("cannot be combined with region: other regions prove only tenant, app and service")
    if not peer.region:
        at["region"].refuse('needs the name of a region, or "*" for all')
    elif peer.region != "*":
        REGION.check(peer.region, at["region"])


def _read_ports(value: Any, rule: Any, at: KeyPath) -> None:
    port_entries = list(elements(value, at, single=True))
    if not port_entries:
        at.refuse("is empty; to allow all ports, remove it")
    for key_path, entry in port_entries:
        text = text_of(entry).strip().lower()
        if text in PROTOCOLS:
            rule.ports.add(protocol=text)
            continue
        match = _PORT.fullmatch(text)
        if match is None or (match["before"] and match["after"]):
            key_path.refuse(f"{text!r} is not a port; write 80, 53/udp, 8000-8100 or tcp")
            continue
        first = int(match["first"])
        rule.ports.add(
            protocol=match["before"] or match["after"] or "tcp", first=first, last=int(match["last"] or first)
        )


def _check_ports(value: Any, at: KeyPath) -> None:
    if len(value) > PORTS_MAX:
        at.refuse(f"has {len(value)} ports; the limit is {PORTS_MAX}")
    for index, port in enumerate(value):
        last = port.last or port.first
        if port.protocol not in PROTOCOLS:
            at[index].refuse(f"{port.protocol!r} is not {one_of(PROTOCOLS)}")
        elif not port.first <= last <= 65_535 or (port.last and not port.first):
            at[index].refuse(f"{port.first}-{last} is not a range within 1 to 65535")


def _rules_kind(peers_key: str) -> Custom:
    """Returns the value type for a list of policy rules. `peers_key` is "from" for ingress and "to" for egress."""
    opposite_key = "to" if peers_key == "from" else "from"

    def fill(value: Any, policy: Any, at: KeyPath) -> None:
        rules = policy.ingress if peers_key == "from" else policy.egress
        rules.SetInParent()
        for key_path, entry in elements(value, at):
            rule = rules.rules.add()
            settings = entry if isinstance(entry, dict) else {}
            if settings is not entry:
                key_path.refuse(f"must have {peers_key} or ports; write {{}} to allow everything")
            for key in settings.keys() - {peers_key, "ports"}:
                hint = (
                    f" ({'ingress' if peers_key == 'from' else 'egress'} has {peers_key})"
                    if key == opposite_key
                    else ""
                )
                key_path[key].refuse(f"is not supported by Fairway{hint}")
            if peers_key in settings:
                peers = list(elements(settings[peers_key], key_path[peers_key]))
                if not peers:
                    key_path[peers_key].refuse(
                        "is empty; remove it to allow everyone, or remove the rule to allow nobody"
                    )
                for peer_at, peer in peers:
                    _read_peer(peer, rule.peers.add(), peer_at)
            if "ports" in settings:
                _read_ports(settings["ports"], rule, key_path["ports"])

    def check(value: Any, at: KeyPath) -> None:
        if len(value.rules) > RULES_MAX:
            at.refuse(f"has {len(value.rules)} rules; the limit is {RULES_MAX}")
            return
        for index, rule in enumerate(value.rules):
            if len(rule.peers) > PEERS_MAX:
                at[index][peers_key].refuse(f"has {len(rule.peers)} peers; the limit is {PEERS_MAX}")
                continue
            for number, peer in enumerate(rule.peers):
                _check_peer(peer, at[index][peers_key][number])
            _check_ports(rule.ports, at[index]["ports"])

    schema: Schema = {
        "type": "array",
        "items": {
            "type": "object",
            "properties": {
                peers_key: {"type": "array", "items": {"type": "object"}},
                "ports": {"type": ["array", "string", "integer"]},
            },
            "additionalProperties": False,
        },
    }
    return Custom(fill, check, schema=schema)


RULES = (
    Field("ingress", "ingress", _rules_kind("from"), "Allowed incoming connections", needs_value=True),
    Field("egress", "egress", _rules_kind("to"), "Allowed outgoing connections", needs_value=True),
    Field("dry_run", "dry_run", Flag(), "Only count connections that would be denied", needs_value=True),
)


class Rules(Part):
    """Validates a policy, which must have ingress or egress rules."""

    def check(self, value: Any, at: KeyPath) -> None:
        check_directions(value, at)
        super().check(value, at)

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return [f"{label} changed"]


def check_directions(policy: Any, at: KeyPath) -> None:
    if not policy.HasField("ingress") and not policy.HasField("egress"):
        at.refuse("needs ingress or egress")


SELECTOR = Custom(_read_selector, schema={"type": "object"})
NAME = Text(
    r"[a-z0-9]([a-z0-9_.-]{0,61}[a-z0-9])?", what="a name; use at most 63 lower-case letters, digits, -, _ and ."
)
BALANCE = (
    Field(
        "x-fairway.balance",
        "balance",
        _Balance(_BALANCE),
        "[Load balancing](load-balancing.md) of connections",
        label="balancing",
        restarts=False,
    ),
    Field(
        "x-fairway.policy",
        "policy",
        Rules(Table(*RULES)),
        "[Network policy](policies.md) of the service",
        restarts=False,
        needs_value=True,
    ),
)
