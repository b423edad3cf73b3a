"""Rewrites a "permission denied" error so that it names the grant (role) that the whole command needs.

A command may make several calls, and the cluster refuses the first one that the caller has no right to. A grant for
that call may not be enough for the next one. It may also be for the wrong app, since the cluster authorizes a call
before it reads the request.
"""

from __future__ import annotations

import argparse
import contextlib
from typing import Any

import grpc

from cli.commands.auth.command_rights import action_of, is_shared
from cli.connection import connect
from connection.failure import CommandFailed
from connection.transport.call_errors import refusal_code
from proto.accounts_api_pb2 import CheckAccessRequest
from proto.rules.metadata import MISSING_RIGHT
from proto.rules.roles import Verb


def for_whole_command(options: argparse.Namespace, failure: CommandFailed) -> CommandFailed:
    """Returns an error that names the grant the whole command needs, or else `failure` unchanged.

    The object whose access is checked comes from the command's arguments. A command whose arguments do not name it puts
    it in `options.about`.
    """
    cause: Any = failure.__cause__
    while isinstance(cause, CommandFailed):
        cause = cause.__cause__
    if refusal_code(cause) != MISSING_RIGHT or cause.code() != grpc.StatusCode.PERMISSION_DENIED:
        return failure
    with contextlib.suppress(CommandFailed):
        explicit_target = getattr(options, "about", "")
        names = getattr(options, "names", None) or [getattr(options, "volume", "") or getattr(options, "name", "")]
        lists_volume_backups = options.command_words == ["backup", "ls"] and options.volume  # this form needs no admin
        command = ["volume", "backups"] if lists_volume_backups else options.command_words
        action, target = action_of([*command, explicit_target or names[0] or ""])
        pulls_first = options.command_words == ["debug"]  # it may be refused at its image pull, before its main call
        if not (explicit_target or is_shared(target) or action == Verb.ADMIN.value or pulls_first):
            return failure
        if action == "RemoveApp" and options.volumes:
            action = Verb.MANAGE.value
        elif action == "RunOnce" and options.detach:
            action = Verb.DEPLOY.value
        with contextlib.closing(connect(options)) as cluster:
            request = CheckAccessRequest(action=action, tenant=cluster.tenant, object=target)
            cluster.tenant = ""
            reply = cluster.read("check your rights").CheckAccess(request)
        if not reply.allowed:
            return CommandFailed(" ".join(options.command_words), reply.reason, failure.exit_code)
    return failure
