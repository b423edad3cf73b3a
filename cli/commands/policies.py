"""Implements `network policy apply`, `ls`, `show`, `rm` and `test`.

A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
import sys
import time
from pathlib import Path

from cli.compose import policy_file
from cli.compose.problems import ComposeRefused
from cli.connection import connect
from cli.feature_level import require_level
from cli.printing import humanize, output
from cli.printing.output import details_text
from cli.targets import resolve_all
from connection.cluster import Cluster
from connection.failure import EXIT_FOUND_BROKEN, EXIT_OK, EXIT_USAGE, CommandFailed
from connection.transport.call_errors import refused_key
from proto import control_pb2, objects_pb2
from proto.rules.levels import SITES_LEVEL
from spec.exports import names_regions

DENIALS_SHOWN_MAX = 10
_FILE_BYTES_MAX = 1 << 20
_PROTOCOLS = ("tcp", "udp", "sctp")
_Change = control_pb2.PolicyChange
_VERBS = {_Change.UNCHANGED: "unchanged", _Change.CREATE: "created", _Change.UPDATE: "updated"}


def apply(options: argparse.Namespace) -> int:
    operation = f"apply the policies of {options.file}"
    try:
        data = sys.stdin.buffer.read(_FILE_BYTES_MAX + 1) if options.file == "-" else Path(options.file).read_bytes()
        policies = policy_file.parse(data, options.file)
    except OSError as error:
        raise CommandFailed(operation, error.strerror or str(error)) from error
    except ComposeRefused as error:
        raise CommandFailed("", str(error)) from error
    request = control_pb2.ApplyPoliciesRequest(policies=policies, plan_only=options.check)
    cluster = connect(options)
    if any(map(names_regions, policies)):
        require_level(cluster, operation, SITES_LEVEL, "policies for other regions")
    try:
        reply = cluster.ask(operation).ApplyPolicies(request)
    except CommandFailed as failure:
        if not (path := refused_key(failure.__cause__)):
            raise
        line = policy_file.place_of(data, options.file, path).line
        raise CommandFailed(operation, f"{options.file}:{line}: {failure.message}", failure.exit_code) from failure
    for warning in reply.warnings:
        output.warn(warning)
    if options.output == "json":
        output.print_json(output.plain(reply))
        return EXIT_OK
    for change in reply.changes:
        verb = _VERBS.get(change.action, "?")
        print(f"{change.name} {'would be ' if options.check and change.action else ''}{verb}")
    return EXIT_OK


def ls(options: argparse.Namespace) -> int:
    wide = options.output == "wide"
    views = list(_list(connect(options), "", counts=wide).policies)
    return output.print_list(
        options,
        views,
        lambda view: view.policy.meta.name,
        ["NAME", "TENANT", "SELECTS", "SERVICES", "INGRESS", "EGRESS", "MODE", *(["DENIED"] if wide else [])],
        lambda view: [
            view.policy.meta.name,
            view.policy.meta.tenant,
            _format_selector(view.policy.selects),
            str(len(view.selected)),
            _rule_count(view.policy, "ingress"),
            _rule_count(view.policy, "egress"),
            "dry run" if view.policy.dry_run else "enforced",
            *([str(view.packets)] if wide else []),
        ],
        lambda view: view.policy.meta.tenant,
    )


def show(options: argparse.Namespace) -> int:
    reply = _list(connect(options), options.policy, counts=True)
    if options.output == "json":
        output.print_items(reply.policies)
        return EXIT_OK
    for view in reply.policies:
        _show(view)
    if reply.silent:  # the hosts that did not report their counters
        output.warn(f"not counted: {', '.join(reply.silent)} did not answer")
    return EXIT_OK


def remove(options: argparse.Namespace) -> int:
    request = control_pb2.RemovePolicyRequest(policy=options.policy)
    reply = connect(options).ask(f"remove policy {options.policy}").RemovePolicy(request)
    return output.print_result(options, reply.policy, f"{reply.policy.meta.name} removed")


def test(options: argparse.Namespace) -> int:
    """Tests whether the policies allow a connection. Returns EXIT_FOUND_BROKEN if they do not."""
    protocol, port = _parse_port(options.port)
    request = control_pb2.TestPolicyRequest(
        source=options.source,
        target=options.target,
        port=port,
        protocol=protocol,
        ipv6=options.ipv6,
        published=options.published,
    )
    cluster = connect(options)
    operation = f"test whether {options.source} may reach {options.target}"
    request.source, request.target = resolve_all(cluster, operation, [request.source, request.target])
    reply = cluster.read(operation).TestPolicy(request)
    if options.output == "json":
        output.print_json(output.plain(reply))
    else:
        colours = output.colours(sys.stdout)
        print(output.paint("yes" if reply.allowed else "no", "green" if reply.allowed else "red", colours))
        for step in reply.steps:
            print(f"  {step.what:<8} {'yes' if step.allowed else 'no ':<4} {step.rule}")
            if dry_run_verdict := step.would:
                print(f"  {'':<8} {'':<4} {output.paint('dry run: ' + dry_run_verdict, 'yellow', colours)}")
    return EXIT_OK if reply.allowed else EXIT_FOUND_BROKEN


def _list(cluster: Cluster, policy: str, *, counts: bool) -> control_pb2.ListPoliciesReply:
    request = control_pb2.ListPoliciesRequest(policy=policy, counts=counts)
    return cluster.read(f"show policy {policy}" if policy else "list policies").ListPolicies(request)


def _parse_port(text: str) -> tuple[str, int]:
    """Parses "80", "53/udp", "udp/53" or "icmp" into a protocol and a port."""
    if text in ("", "icmp"):
        return "icmp", 0
    parts = [part for part in text.lower().split("/") if part]
    numbers = [part for part in parts if part.isdecimal()]
    protocols = [part for part in parts if part in _PROTOCOLS]
    if len(numbers) != 1 or len(numbers) + len(protocols) != len(parts) or not 0 < int(numbers[0]) < 65_536:
        raise CommandFailed("test a policy", f"{text!r} is no port; write 80, 53/udp or icmp", EXIT_USAGE)
    return (protocols or ["tcp"])[0], int(numbers[0])


def _show(view: control_pb2.PolicyView) -> None:
    policy = view.policy
    denial_label = "would have been denied" if policy.dry_run else "denied"
    rows = [
        ("Policy", policy.meta.name + (f" (in the file of {view.service})" if view.service else "")),
        ("Tenant", policy.meta.tenant),
        ("Selects", f"{_format_selector(policy.selects)}: {', '.join(view.selected) or 'nothing that is there now'}"),
        ("Mode", "dry run: counts and tells what it would deny" if policy.dry_run else "enforced"),
        ("Counted", f"{humanize.plural(view.packets, 'connection')} {denial_label}, {view.bytes} bytes"),
    ]
    print(details_text(rows, 9))
    for direction, preposition in (("ingress", "from"), ("egress", "to")):
        if not policy.HasField(direction):  # type: ignore[arg-type]
            continue
        rules = list(getattr(policy, direction).rules)
        print(f"\n{direction.capitalize()}{'' if rules else ': nothing is allowed'}")
        for number, rule in enumerate(rules, start=1):
            peers = "; ".join(_format_peer(peer) for peer in rule.peers) or "everyone"
            ports = ", ".join(_format_port(port) for port in rule.ports) or "every port"
            print(f"  {number}. {preposition} {peers}: {ports}")
    if view.denials:
        now = time.time_ns() // 1_000_000
        print("\nLast " + denial_label)
        for denial in list(view.denials)[-DENIALS_SHOWN_MAX:]:
            port = f" {denial.protocol}/{denial.port}" if denial.port else f" {denial.protocol}"
            print(f"  {humanize.age(denial.unix_ms, now)} ago: {denial.source} to {denial.target}{port}")
    print()


def _rule_count(policy: objects_pb2.Policy, direction: str) -> str:
    if not policy.HasField(direction):  # type: ignore[arg-type]
        return "-"
    count = len(getattr(policy, direction).rules)
    return humanize.plural(count, "rule") if count else "nothing"


def _format_peer(peer: objects_pb2.PolicyPeer) -> str:
    if peer.HasField("services"):
        return _format_selector(peer.services)
    if peer.HasField("remote"):
        return f"region {peer.region}, {_format_selector(peer.remote)}"
    excluded_cidrs = ", ".join(getattr(peer, "except"))
    return peer.cidr + (f" except {excluded_cidrs}" if excluded_cidrs else "")


def _format_selector(selector: objects_pb2.PolicySelector) -> str:
    name = f"{selector.app or '*'}/{selector.service or '*'}"
    labels = ", ".join(f"{key}={value}" for key, value in sorted(selector.labels.items()))
    tenant = f"tenant {selector.tenant}, " if selector.tenant else ""
    return tenant + name + (f" with {labels}" if labels else "")


def _format_port(port: objects_pb2.PolicyPort) -> str:
    if not port.first:
        return port.protocol
    return f"{port.protocol}/{port.first}" + (f"-{port.last}" if port.last not in (0, port.first) else "")
