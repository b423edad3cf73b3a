"""Implements `raft status` and `raft transfer`."""

from __future__ import annotations

import argparse

from cli.connection import connect
from cli.printing import humanize, output
from connection.failure import EXIT_OK, EXIT_UNREACHABLE
from proto import control_pb2


def status(options: argparse.Namespace) -> int:
    """Prints the consensus state. Returns EXIT_UNREACHABLE if there is no leader or no majority of voters is up."""
    reply = connect(options).read("show the state of consensus").RaftStatus(control_pb2.RaftStatusRequest())
    if options.output == "json":
        output.print_json(output.plain(reply))
    else:
        _print(reply)
    return EXIT_OK if reply.quorum else EXIT_UNREACHABLE


def transfer(options: argparse.Namespace) -> int:
    """Transfers leadership to another voter, for example before manual work on the leader's host."""
    request = control_pb2.TransferLeadershipRequest(node=options.node)
    reply = connect(options).ask(f"let {options.node or 'another host'} lead").TransferLeadership(request)
    if options.output == "json":
        output.print_json(output.plain(reply))
    elif reply.leader_name == reply.former_name:
        print(f"{reply.leader_name} is already the leader.")
    else:
        print(f"{reply.leader_name} is now the leader, instead of {reply.former_name}.")
    return EXIT_OK


def _print(reply: control_pb2.RaftStatusReply) -> None:
    names = {member.node_id: member.name for member in reply.members}
    leader = names.get(reply.leader_id, reply.leader_id) or "none"
    print(f"Consensus: {reply.summary}.")
    print(f"Leader:    {leader} (term {reply.term}), as {names.get(reply.asked_id, reply.asked_id)} sees it\n")
    has_zones = any(member.zone for member in reply.members)
    rows = [_row(member, has_zones) for member in reply.members]
    headings = [
        "HOST",
        *(["ZONE"] if has_zones else []),
        "ROLE",
        "VOTE",
        "TERM",
        "HEARD",
        "LAG",
        "REVISION",
        "IF THIS HOST IS LOST",
    ]
    output.print_table(headings, rows)
    for member in reply.members:
        if member.problem:
            output.warn(f"{member.name}: {member.problem}")


def _row(member: control_pb2.RaftMemberView, has_zones: bool) -> list[str]:
    has_responded = member.role != "unknown"
    return [
        member.name,
        *([member.zone or "-"] if has_zones else []),
        member.role,
        "yes" if member.voter else "no",
        str(member.term) if has_responded else "-",
        _format_last_contact(member.last_heard_ms),
        str(member.lag_entries) if member.lag_entries >= 0 else "-",
        str(member.applied_revision) if has_responded else "-",
        member.if_lost,
    ]


def _format_last_contact(milliseconds: int) -> str:
    if milliseconds < 0:
        return "-"
    return "now" if milliseconds < 1000 else f"{humanize.duration(milliseconds)} ago"
