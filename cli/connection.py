"""Connects to the cluster that a command's options select."""

from __future__ import annotations

import argparse
import contextlib
import os
import sys

from connection import contexts
from connection.cluster import Cluster
from connection.failure import EXIT_USAGE, CommandFailed
from connection.transport import ssh
from connection.transport.addresses import SOCKET_DEFAULT
from connection.transport.targets import Target, choose_target, holds_join_token
from proto.rules.metadata import ALL_TENANTS


def connect(options: argparse.Namespace, *, prompts: bool = True, all_tenants: bool = False) -> Cluster:
    """Returns a connection to the cluster that the options or the environment select.

    `all_tenants` is for commands about hosts, which all tenants share.
    """
    is_human_output = getattr(options, "output", "json") != "json"
    tenant = ALL_TENANTS if all_tenants else chosen_tenant(options)
    target = choose_target(options.context, options.socket, os.environ)
    if prompts and holds_join_token(os.environ):
        print("warning: FAIRWAY_TOKEN holds a join token for hosts, so this command does not use it", file=sys.stderr)
    return Cluster(target, for_people=is_human_output, tenant=tenant, prompts=prompts)


def chosen_tenant(options: argparse.Namespace) -> str:
    """Returns the tenant that the options or the environment select, or ""."""
    tenant = getattr(options, "tenant", None)
    if not getattr(options, "all_tenants", False):
        return tenant or os.environ.get("FAIRWAY_TENANT", "").strip().strip("'\"")  # env files may leave quotes
    if tenant:
        raise CommandFailed(" ".join(options.command_words), "use either --tenant or --all-tenants", EXIT_USAGE)
    return ALL_TENANTS


def connect_local(options: argparse.Namespace) -> Cluster:
    """Returns a connection for a command that concerns a single host.

    It uses the local daemon and ignores the current context, unless --context or FAIRWAY_CONTEXT names an SSH context.
    """
    socket_path = os.environ.get("FAIRWAY_SOCKET")
    context_name = (
        None if options.socket else options.context or (None if socket_path else os.environ.get("FAIRWAY_CONTEXT"))
    )
    if context_name and ssh.is_url(context_name):
        return Cluster(Target(addresses=[context_name]))
    if context_name:
        with contextlib.suppress(CommandFailed):
            context = contexts.read(contexts.folder_of(os.environ)).find(context_name)
            if context.is_ssh:
                return Cluster(Target(addresses=context.addresses[:1], context=context_name))
    return Cluster(Target(socket=options.socket or socket_path or SOCKET_DEFAULT, for_one_host=True))
