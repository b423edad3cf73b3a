"""Implements `auth login` and `logout`, which sign in with OpenID Connect and store the result as a context.

The login "link" is a string from an admin that identifies the cluster and the provider. It is decoded into a `Ticket`.
"""

from __future__ import annotations

import argparse
import os
import sys

from cli.commands.auth.grants import grants_text
from cli.commands.auth.own import unused_name
from cli.printing import output
from connection import contexts
from connection.credentials import exchange
from connection.credentials.token_session import with_addresses_of
from connection.failure import EXIT_USAGE, CommandFailed
from connection.oidc import device_flow, pipelines, sessions
from connection.oidc.steps import parse_link, take_step
from proto.accounts_api_pb2 import Ticket
from proto.formats import keys
from proto.oidc_pb2 import OidcProvider, OidcReply, OidcStep

_LOG_IN = "log in"


def login(options: argparse.Namespace) -> int:
    saved_contexts = contexts.read(contexts.folder_of(os.environ))
    link, name = _link(options, saved_contexts)
    link = exchange.with_addresses(link, "--address", options.address)
    name = options.name or name
    if name:
        contexts.check_name(name)
    if name in saved_contexts.known and not _is_login_at(saved_contexts, name, link):
        raise CommandFailed(_LOG_IN, f"context {name} holds other credentials; choose another --name", EXIT_USAGE)
    key = keys.new_private_key()
    is_person = link.oidc.kind == OidcProvider.KIND_LOGIN
    if is_person and options.id_token_file:
        raise CommandFailed(_LOG_IN, "--id-token-file is for pipelines, and this link is for people", EXIT_USAGE)
    if is_person:
        result = device_flow.log_in(_LOG_IN, link, key, _print_code)
    else:
        result = pipelines.log_in(_LOG_IN, link, key, os.environ, options.id_token_file)
    answer = result.answer
    saved_contexts = contexts.read(saved_contexts.folder)
    caller = answer.reply.credential.caller
    pem = answer.pem(key)
    name = name or next(
        (context for context in saved_contexts.known if _is_login_at(saved_contexts, context, link)), ""
    )
    name = name or unused_name(saved_contexts, caller.cluster_name, link.oidc.provider)
    name = contexts.add(saved_contexts, name, answer.addresses, pem, caller.cluster_id)
    sessions.store(saved_contexts.folder, name, link, result, pem["key"])
    contexts.use(saved_contexts, name)
    if is_person and not result.reply.HasField("session"):
        output.warn("the provider gave no refresh token, so you must log in again when the certificate expires")
    message = f"You are {caller.actor}: {grants_text(caller.grants)}. The current context is {name}."
    return output.print_result(options, {"context": name, **output.plain(caller)}, message)


def logout(options: argparse.Namespace) -> int:
    saved_contexts = contexts.read(contexts.folder_of(os.environ))
    name = _context_name(options, saved_contexts)
    stored_login = sessions.stored_login(saved_contexts, saved_contexts.find(name).name) if name else None
    if stored_login is None:
        problem = f"context {name} is not a login; `fairway context rm` removes it" if name else "you are not logged in"
        raise CommandFailed("log out", problem)
    contexts.remove(saved_contexts, name)
    if stored_login.HasField("session"):
        try:
            take_step(
                "", stored_login.link, OidcStep(logout=stored_login.session), keys.new_private_key()
            ).require_done("")
        except CommandFailed as failure:
            output.warn(f"the refresh token was deleted here, but not revoked at the provider: {failure}")
    return output.print_result(options, {"context": name}, f"Logged out, and removed the context {name}.")


def _context_name(options: argparse.Namespace, saved_contexts: contexts.Contexts) -> str:
    return options.context or os.environ.get("FAIRWAY_CONTEXT") or saved_contexts.current


def _link(options: argparse.Namespace, saved_contexts: contexts.Contexts) -> tuple[Ticket, str]:
    """Returns the login link, and the name of the context to store the login in ("" if none was chosen)."""
    if options.link:
        return parse_link(_LOG_IN, "".join(options.link)), options.context or ""
    if not options.context and (link_text := os.environ.get("FAIRWAY_LOGIN")):
        return with_addresses_of(os.environ, parse_link("FAIRWAY_LOGIN", link_text)), ""
    name = _context_name(options, saved_contexts)
    if name not in saved_contexts.known or (stored_login := sessions.stored_login(saved_contexts, name)) is None:
        problem = "give the link that an admin gets from `fairway auth provider show`"
        raise CommandFailed(_LOG_IN, problem, EXIT_USAGE)
    return stored_login.link, name


def _is_login_at(saved_contexts: contexts.Contexts, name: str, link: Ticket) -> bool:
    """Returns whether the context `name` holds a login to the same cluster and provider as `link`."""
    stored_login = sessions.stored_login(saved_contexts, name)
    return stored_login is not None and (
        stored_login.link.oidc.public_key == link.oidc.public_key
        or ((stored_login.link.ca_sha256, stored_login.link.oidc.provider) == (link.ca_sha256, link.oidc.provider))
    )


def _print_code(device: OidcReply.Device) -> None:
    verb = "confirm" if device.verification_uri_complete else "enter"
    print(f"Open {device.verification_uri_complete or device.verification_uri}", file=sys.stderr)
    print(f"and {verb} the code {device.user_code}", file=sys.stderr)
