"""Implements `context ls`, `add-admin`, `add-ssh`, `update`, `use`, `rm`, `export` and `import`.

A context stores the addresses and credentials with which this machine reaches a cluster.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import os
import re
import sys
import tempfile
from pathlib import Path

from connection import contexts
from connection.credentials import expiry
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from connection.transport import ssh

_ADDRESS = re.compile(r"(?:\w[\w.-]{0,252}|\[[0-9A-Fa-f:.]+\])(?::(?P<port>\d{1,5}))?", re.ASCII)


def _read_contexts() -> contexts.Contexts:
    return contexts.read(contexts.folder_of(os.environ))


def ls(options: argparse.Namespace) -> int:
    from cli.printing import output  # imported late: not every command here needs protobuf

    saved_contexts = _read_contexts()
    sorted_contexts = [saved_contexts.known[name] for name in sorted(saved_contexts.known)]
    if options.quiet:
        print("".join(f"{context.name}\n" for context in sorted_contexts), end="")
        return EXIT_OK
    items = []
    rows = []
    for context in sorted_contexts:
        validity = expiry.of_context(saved_contexts, context)
        ends_unix_ms, warning = (validity.ends_unix_ms, validity.warning(context.name)) if validity else (0, "")
        is_current = context.name == saved_contexts.current
        items.append(
            {**dataclasses.asdict(context), "current": is_current, "expires_unix_ms": ends_unix_ms, "warning": warning}
        )
        expires = expiry.date(ends_unix_ms) if validity else "-"
        rows.append(("*" if is_current else "", context.name, ",".join(context.addresses), expires))
    if options.output == "json":
        output.print_json(items)
        return EXIT_OK
    output.print_table(("CURRENT", "CONTEXT", "ADDRESSES", "EXPIRES"), rows)
    for warning in filter(None, (item["warning"] for item in items)):
        output.warn(warning)
    if not rows:
        print(
            "There are no contexts: commands go to the daemon of this host. On a voter, "
            "`fairway context add-admin --export` prints one for `fairway context import`.",
            file=sys.stderr,
        )
    return EXIT_OK


def create(options: argparse.Namespace) -> int:
    from cli.connection import connect_local
    from cli.printing import output
    from proto.contexts_pb2 import CreateContextRequest
    from proto.formats.keys import certificate_request_pem, new_private_key, private_key_pem

    if options.name:
        contexts.check_name(options.name)
    addresses = [_check_address(address, by_ssh=False) for address in options.address]
    key = new_private_key()
    request = CreateContextRequest(request_pem=certificate_request_pem(key), label=options.label)
    with contextlib.closing(connect_local(options)) as daemon:
        reply = daemon.ask_local("create a context").CreateContext(request)
    if reply.not_recorded:
        output.warn(f"{reply.admin} works now, but `fairway auth ls` will list it only later: {reply.not_recorded}")
    name = options.name or reply.cluster_name
    voters = list(reply.voter_addresses)
    pem = {"certificate": reply.certificate_pem, "key": private_key_pem(key), "ca": reply.ca_pem}
    revoke_hint = f"`fairway auth revoke {reply.admin}` revokes it."
    if options.export:
        print(
            contexts.export_text(name, list(dict.fromkeys(addresses + voters)), pem, reply.cluster_id, voters), end=""
        )
        print(f"Created the admin {reply.admin}; {revoke_hint}", file=sys.stderr)
        return EXIT_OK
    saved_contexts = _read_or_reset_contexts()
    if (existing := saved_contexts.known.get(name)) is not None and existing.cluster_id == reply.cluster_id:
        addresses += [
            address for address in existing.addresses if address not in contexts.voters_of(saved_contexts, existing)
        ]
    name = contexts.add(saved_contexts, name, list(dict.fromkeys(addresses + voters)), pem, reply.cluster_id, voters)
    text = f"Stored the context {name} for the new admin {reply.admin}; {revoke_hint}{_how_to_use(name)}"
    return output.print_result(options, {"context": name, "admin": reply.admin}, text)


def _read_or_reset_contexts() -> contexts.Contexts:
    """Reads the contexts. Moves a damaged contexts.json aside, so that it cannot lock root out."""
    from cli.printing import output

    try:
        return _read_contexts()
    except CommandFailed as failure:
        folder = contexts.folder_of(os.environ)
        try:
            descriptor, moved_path = tempfile.mkstemp(prefix="contexts.json.damaged-", dir=folder)
            os.close(descriptor)
            (folder / "contexts.json").replace(moved_path)
        except OSError:
            raise failure from None
        output.warn(f"contexts.json could not be read, and was moved to {moved_path}")
        return contexts.Contexts(folder)


def add(options: argparse.Namespace) -> int:
    urls = [_check_address(url, by_ssh=True) for url in options.urls]
    saved_contexts = _read_contexts()
    if options.name in saved_contexts.known:
        raise CommandFailed(f"context {options.name}", "it exists already; see: fairway context update --help")
    name = contexts.add(saved_contexts, options.name, urls, {})
    print(f"Stored the context {name}.{_how_to_use(name)}")
    return EXIT_OK


def update(options: argparse.Namespace) -> int:
    if not options.add_address and not options.remove_address:
        raise CommandFailed("context update", "give --add-address or --remove-address", EXIT_USAGE)
    saved_contexts = _read_contexts()
    context = saved_contexts.find(options.name)
    new_addresses = [_check_address(address, by_ssh=context.is_ssh) for address in options.add_address]
    addresses = contexts.change_addresses(saved_contexts, options.name, new_addresses, options.remove_address)
    print(f"The addresses of {options.name} are {', '.join(addresses)}.")
    return EXIT_OK


def _check_address(address: str, *, by_ssh: bool) -> str:
    if by_ssh:
        ssh.Destination.parse(address)
    elif (match := _ADDRESS.fullmatch(address)) is None or not 0 < int(match["port"] or 1) < 1 << 16:
        raise CommandFailed(f"address {address!r}", "write HOST, HOST:PORT or [IPV6]:PORT", EXIT_USAGE)
    return address


def _how_to_use(name: str) -> str:
    return "" if _read_contexts().current == name else f"\nTo switch to it: fairway context use {name}"


def use(options: argparse.Namespace) -> int:
    if bool(options.name) == options.none:
        raise CommandFailed("context use", "give the name of a context, or --none", EXIT_USAGE)
    contexts.use(_read_contexts(), options.name)
    print(f"Commands now go to {options.name}." if options.name else "Now using the daemon of this host.")
    return EXIT_OK


def rm(options: argparse.Namespace) -> int:
    contexts.remove(_read_contexts(), options.name)
    print(f"Removed the context {options.name}.")
    return EXIT_OK


def export(options: argparse.Namespace) -> int:
    from cli.printing import output
    from connection.cluster import Cluster
    from connection.transport.targets import stored_target

    target = stored_target(_read_contexts(), options.name)
    if not target.is_ssh:
        try:
            with contextlib.closing(Cluster(target)) as cluster:
                cluster.open("the export may lack some voters")
        except CommandFailed as failure:
            output.warn(str(failure))
    print(contexts.export(_read_contexts(), options.name), end="")
    return EXIT_OK


def load(options: argparse.Namespace) -> int:
    try:
        if options.file == "-":
            text = sys.stdin.buffer.read(contexts.FILE_BYTES_MAX)
        else:
            with Path(options.file).open("rb") as file:
                text = file.read(contexts.FILE_BYTES_MAX)
    except OSError as error:
        raise CommandFailed(f"read {options.file}", str(error)) from error
    print(f"Stored the context {contexts.load_export(_read_contexts(), text, options.name)}.")
    return EXIT_OK
