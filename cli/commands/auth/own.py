"""Implements `auth accept`, `whoami` and `can-i`, which act on the caller's own account."""

from __future__ import annotations

import argparse
import os
import re
import sys
from pathlib import Path

from cli.commands.auth.command_rights import action_of
from cli.commands.auth.grants import grants_table, grants_text
from cli.connection import connect
from cli.printing import humanize, output
from connection import contexts
from connection.credentials import exchange
from connection.failure import EXIT_FAILED, EXIT_OK, EXIT_USAGE, CommandFailed
from proto.accounts_api_pb2 import CheckAccessRequest, GetCallerRequest
from proto.formats import keys, tickets
from proto.process import durable
from proto.rules.metadata import EXPIRED, REVOKED

_ACCEPT = "accept the invitation"


def accept(options: argparse.Namespace) -> int:
    text = sys.stdin.read(tickets.TEXT_CHARACTERS_MAX) if options.invitation == ["-"] else "".join(options.invitation)
    try:
        ticket = tickets.decode(tickets.INVITATION, text)
    except ValueError as error:
        raise CommandFailed(_ACCEPT, str(error), EXIT_USAGE) from None
    ticket = exchange.with_addresses(ticket, "--address", options.address)
    folder = contexts.folder_of(os.environ)
    saved_contexts = contexts.read(folder)
    if options.name:
        contexts.check_name(options.name)
    # The cluster binds the invitation to the first key that redeems it. So the key is saved first, for a retry after a
    # lost reply or a crash.
    key_path = folder / f".invitation-{tickets.digest(ticket.secret).hex()[:16]}.key"
    key = _pending_key(key_path)
    try:
        answer = exchange.redeem(_ACCEPT, ticket, key)
    except exchange.ExchangeRefused as refusal:
        if refusal.reply.code in ("denied", REVOKED, EXPIRED):
            key_path.unlink(missing_ok=True)
        raise
    caller = answer.reply.credential.caller
    name = unused_name(saved_contexts, options.name or caller.cluster_name, caller.actor.partition("/")[2])
    name = contexts.add(saved_contexts, name, answer.addresses, answer.pem(key), caller.cluster_id, answer.voters)
    key_path.unlink(missing_ok=True)
    message = f"You are {caller.actor}: {grants_text(caller.grants)}. Stored the context {name}."
    if saved_contexts.current not in ("", name):
        message += f"\nSwitch to it with `fairway context use {name}`."
    return output.print_result(options, {"context": name, **output.plain(caller)}, message)


def _pending_key(path: Path) -> keys.PrivateKey:
    """Returns the private key stored at `path`, creating it first if there is none."""
    try:
        durable.make_folder(path.parent, 0o700)
        with contexts.locked(path.parent):
            if not path.exists():
                durable.write(path, keys.private_key_pem(keys.new_private_key()))
        return keys.load_private_key(path.read_bytes())
    except (OSError, ValueError) as error:
        raise CommandFailed(_ACCEPT, f"cannot keep a private key in {path}: {error}") from error


def unused_name(saved_contexts: contexts.Contexts, preferred: str, account: str) -> str:
    """Returns a context name that is not taken. Overwriting a context could destroy the cluster's only admin key."""
    qualified_name = re.sub(r"[^\w.-]", "-", f"{preferred}-{account}")[:58]
    candidates = (
        preferred,
        qualified_name,
        *(f"{qualified_name}-{number}" for number in range(2, len(saved_contexts.known) + 2)),
    )
    return next(name for name in candidates if name not in saved_contexts.known)


def whoami(options: argparse.Namespace) -> int:
    cluster = connect(options)
    cluster.tenant = ""  # this command must work even when the wrong tenant is selected
    caller = cluster.read("ask who you are").GetCaller(GetCallerRequest())
    expiry_note = f", until {humanize.timestamp(caller.expires_unix_ms)}" if caller.expires_unix_ms else ""
    text = f"{caller.actor} in cluster {caller.cluster_name}{expiry_note}\n\n{grants_table(caller.grants)}"
    return output.print_result(options, caller, caller.actor if options.quiet else text)


def can_i(options: argparse.Namespace) -> int:
    action, target = action_of([options.verb, *options.object])
    cluster = connect(options)
    request = CheckAccessRequest(action=action, tenant=cluster.tenant, object=target)
    cluster.tenant = ""
    reply = cluster.read("check your rights").CheckAccess(request)
    if not options.quiet:
        output.print_result(options, reply, "yes" if reply.allowed else "no")
        if reply.reason and options.output != "json":
            print(reply.reason, file=sys.stderr)
    return EXIT_OK if reply.allowed else EXIT_FAILED
