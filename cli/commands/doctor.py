"""Implements `doctor` and `host check`, which run diagnostic checks and print their findings, and `network trace`."""

from __future__ import annotations

import argparse
import os
import sys
from collections import Counter

from cli.connection import connect, connect_local
from cli.printing import humanize, output
from cli.targets import resolve
from connection import contexts
from connection.cluster import Cluster
from connection.credentials import expiry
from connection.failure import EXIT_FOUND_BROKEN, EXIT_OK, EXIT_USAGE, EXIT_WARNINGS, CommandFailed
from proto import control_pb2, doctor_pb2

# The name of the check for security updates. Its findings are always shown, but never affect the exit status, since the
# distribution may have no fix.
SECURITY = "security"
FIREWALL = "packet filters"  # the name of the firewall check
CONTEXTS = "contexts"  # the name of the check for client credentials that expire soon
HOSTS_MAX = 200  # how many hosts `doctor` queries without --all-hosts
SIMILAR_FINDINGS_MAX = 20  # findings printed per level and check, unless --all is given
PLACES_MAX = 6  # locations named per finding; the rest are only counted
_LEVELS = {
    doctor_pb2.FINDING_LEVEL_ERROR: ("BROKEN", "red"),
    doctor_pb2.FINDING_LEVEL_WARNING: ("warning", "yellow"),
    doctor_pb2.FINDING_LEVEL_INFO: ("note", "dim"),
}
_OUTCOMES = {
    doctor_pb2.HOP_OUTCOME_OK: ("ok", "green"),
    doctor_pb2.HOP_OUTCOME_FAILED: ("FAILS", "red"),
    doctor_pb2.HOP_OUTCOME_SKIPPED: ("-", "dim"),
    doctor_pb2.HOP_OUTCOME_NOTE: ("note", "yellow"),
}


def examine(options: argparse.Namespace) -> int:
    """Runs `doctor`. Returns EXIT_OK, EXIT_WARNINGS or EXIT_FOUND_BROKEN, depending on the worst finding."""
    cluster = connect(options)
    request = doctor_pb2.DoctorRequest(hosts_max=0 if options.all_hosts else HOSTS_MAX)
    operation = "examine the cluster"
    # The local daemon answers even if this host is not a voter, or is in no cluster at all.
    reply = (
        cluster.ask_local(operation).ExamineHost(request)
        if cluster.is_local
        else cluster.read(operation).Doctor(request)
    )
    for warning in _expiring_contexts(cluster):
        message, _, advice = warning.partition("; ")
        level = doctor_pb2.FINDING_LEVEL_WARNING
        reply.findings.add(level=level, where="this machine", check=CONTEXTS, message=message, advice=advice)
    return _report(reply, options)


def _expiring_contexts(cluster: Cluster) -> list[str]:
    """Returns expiry warnings for this cluster's contexts on this machine."""
    try:
        saved_contexts = contexts.read(contexts.folder_of(os.environ))
        warnings = [
            (context, warning)
            for context in saved_contexts.known.values()
            if (validity := expiry.of_context(saved_contexts, context)) and (warning := validity.warning(context.name))
        ]
        if not warnings:
            return []
        if cluster.is_local:
            cluster_id = cluster.ask_local("doctor").Status(control_pb2.LocalStatusRequest()).cluster_id
        else:
            cluster_id = saved_contexts.find(cluster.target.context).cluster_id
    except CommandFailed:
        return []
    return [warning for context, warning in warnings if context.cluster_id == cluster_id]


def check(options: argparse.Namespace) -> int:
    """Checks only this host, whether or not it is in a cluster."""
    if options.image and not getattr(options, "try"):
        raise CommandFailed("check", "--image needs --try", EXIT_USAGE)
    host = connect_local(options)
    reply = _check(host)
    if getattr(options, "try"):
        from cli.commands.try_host import try_host  # imported late: `status` and `init` load this module too

        return try_host(options, host, reply)
    return _report(reply, options, notes=True)


def warn_about_host(host: Cluster) -> None:
    """Warns about the host's problems and the firewall rules that it needs, before `init` or `join`."""
    try:
        findings = _check(host).findings
    except CommandFailed:
        return  # version 0.1.0 lacks CheckHost; any other failure is reported by the `init` or `join` call
    for finding in findings:
        if finding.level != doctor_pb2.FINDING_LEVEL_INFO or (finding.check == FIREWALL and finding.advice):
            output.warn("; ".join(filter(None, (finding.message, finding.advice))))


def _check(host: Cluster) -> doctor_pb2.DoctorReply:
    request = doctor_pb2.DoctorRequest()
    return host.ask_local("check this host").CheckHost(request)


def _report(reply: doctor_pb2.DoctorReply, options: argparse.Namespace, *, notes: bool = False) -> int:
    levels = (finding.level for finding in reply.findings if finding.check != SECURITY)
    worst_level = max(levels, default=doctor_pb2.FINDING_LEVEL_INFO)
    if options.output == "json":
        output.print_json(output.plain(reply))
    else:
        _print_findings(reply, options.all, notes)
    if worst_level == doctor_pb2.FINDING_LEVEL_ERROR:
        return EXIT_FOUND_BROKEN
    return EXIT_WARNINGS if worst_level == doctor_pb2.FINDING_LEVEL_WARNING else EXIT_OK


def _print_findings(reply: doctor_pb2.DoctorReply, show_all: bool, show_notes: bool) -> None:
    colours = output.colours(sys.stdout)
    findings = [
        finding
        for finding in reply.findings
        if show_all or show_notes or finding.level != doctor_pb2.FINDING_LEVEL_INFO or _is_always_shown(finding)
    ]
    counts: Counter[tuple[int, str]] = Counter()
    for finding, places in _group_findings(findings):
        counts[finding.level, finding.check] += 1
        if counts[finding.level, finding.check] > SIMILAR_FINDINGS_MAX and not show_all:
            continue
        label, colour = _LEVELS.get(finding.level, ("?", "dim"))
        print(f"{output.paint(f'{label:<8}', colour, colours)} {places}: {finding.check}: {finding.message}")
        if finding.advice:
            print(f"         {output.paint('do: ' + finding.advice, 'cyan', colours)}")
    for (_, name), count in counts.items():
        if count > SIMILAR_FINDINGS_MAX and not show_all:
            print(f"{'':<8} {name}: and {count - SIMILAR_FINDINGS_MAX} more; --all shows them")
    if show_all:
        print(f"Looked at: {', '.join(reply.checks)}.")
    unresponsive_hosts = sorted(set(reply.hosts_asked) - set(reply.hosts_answered))
    answered_text = f"{humanize.plural(len(reply.hosts_answered), 'host')} answered"
    levels = Counter(level for level, _ in counts.elements())  # an identical finding on several hosts counts once
    error_count = levels[doctor_pb2.FINDING_LEVEL_ERROR]
    warning_count = levels[doctor_pb2.FINDING_LEVEL_WARNING]
    summary = (
        "All is well"
        if not error_count and not warning_count
        else f"{error_count} broken, {humanize.plural(warning_count, 'warning')}"
    )
    names = (
        ", ".join(unresponsive_hosts)
        if len(unresponsive_hosts) <= SIMILAR_FINDINGS_MAX
        else f"{len(unresponsive_hosts)} hosts"
    )
    print(f"{summary}: {answered_text}{', silent: ' + names if unresponsive_hosts else ''}.")
    if reply.hosts_left_out:
        print(f"{reply.hosts_left_out} more were judged by their reports only; --all-hosts asks them too.")


def _is_always_shown(finding: doctor_pb2.Finding) -> bool:
    return finding.always_shown or finding.check == SECURITY


def _group_findings(findings: list[doctor_pb2.Finding]) -> list[tuple[doctor_pb2.Finding, str]]:
    """Merges identical findings, and returns each with the names of the first few places that reported it."""
    places: dict[tuple[int, str, str, str], list[str]] = {}
    representatives: dict[tuple[int, str, str, str], doctor_pb2.Finding] = {}
    for finding in findings:
        key = (finding.level, finding.check, finding.message, finding.advice)
        representatives.setdefault(key, finding)
        places.setdefault(key, []).append(finding.where)
    merged_findings = []
    for group, representative in representatives.items():
        names = places[group]
        suffix = f" and {len(names) - PLACES_MAX} more" if len(names) > PLACES_MAX else ""
        merged_findings.append((representative, ", ".join(names[:PLACES_MAX]) + suffix))
    return merged_findings


def trace(options: argparse.Namespace) -> int:
    """Traces a network path. Returns EXIT_FOUND_BROKEN if the target is not reached."""
    target, port = target_and_port(options.target)
    request = doctor_pb2.TracePathRequest(
        source=options.source, target=target, port=port, protocol="udp" if options.udp else "tcp"
    )
    cluster = connect(options)
    operation = f"trace the path from {options.source} to {options.target}"
    request.source = resolve(cluster, operation, request.source)
    reply = cluster.read(operation).TracePath(request)
    if options.output == "json":
        output.print_json(output.plain(reply))
    else:
        _print_hops(reply)
    return EXIT_OK if reply.reached else EXIT_FOUND_BROKEN


def _print_hops(reply: doctor_pb2.TracePathReply) -> None:
    colours = output.colours(sys.stdout)
    hop_width = max((len(hop.hop) for hop in reply.hops), default=0)
    place_width = max((len(hop.where) for hop in reply.hops), default=0)
    for hop in reply.hops:
        label, colour = _OUTCOMES.get(hop.outcome, ("?", "dim"))
        outcome = output.paint(f"{label:<5}", colour, colours)
        print(f"{outcome}  {hop.hop:<{hop_width}}  {hop.where:<{place_width}}  {hop.message}")
    print()
    print(output.paint(reply.verdict, "green" if reply.reached else "red", colours))
    if reply.advice:
        print(output.paint(f"do: {reply.advice}", "cyan", colours))


def target_and_port(text: str) -> tuple[str, int]:
    """Parses "NAME", "NAME:PORT", "1.2.3.4:PORT", "2001:db8::1" or "[2001:db8::1]:PORT". A missing port is 0."""
    name, colon, port = text.rpartition(":")
    if text.startswith("[") and text.endswith("]"):
        return text[1:-1], 0
    if not colon or (":" in name and not name.startswith("[")):
        return text, 0
    if not port.isdecimal() or not 1 <= int(port) <= 65535:
        raise CommandFailed(f"trace a path to {text}", f"{port!r} is no port; write TARGET:PORT", EXIT_USAGE)
    return name.strip("[]"), int(port)
