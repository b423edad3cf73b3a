"""Selects the daemon or cluster to connect to. A context is a cluster's stored addresses and credentials."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Protocol

from connection import contexts
from connection.credentials import ca_rotation
from connection.failure import CommandFailed
from connection.oidc import sessions
from connection.transport import ssh
from connection.transport.addresses import SOCKET_DEFAULT, host_port


class Session(Protocol):
    """Provides short-lived certificates that stay in memory."""

    @property
    def addresses(self) -> list[str]: ...

    def current(self, *, outdated: bool = False) -> tuple[list[str], dict[str, bytes]]: ...


@dataclass(frozen=True)
class Target:
    """Describes where to connect: a Unix socket, ssh:// URLs, or addresses with a context's PEM data."""

    socket: str = ""
    addresses: list[str] = field(default_factory=list)
    pem: dict[str, bytes] = field(default_factory=dict, repr=False)
    context: str = ""
    for_one_host: bool = False  # the command ignores the current context
    folder: Path | None = None  # where the context is stored, and kept current
    refresh: Callable[[Target], Target] | None = None  # called before each new connection
    recover: Callable[[Target], Target] | None = None  # called when the cluster rejects the certificate

    @property
    def is_ssh(self) -> bool:
        return any(map(ssh.is_url, self.addresses))

    @property
    def endpoints(self) -> list[str]:
        """Returns the endpoints to try: the socket path if there is one, and otherwise the addresses."""
        return [self.socket] if self.socket else self.addresses


def choose_target(context: str | None, socket_path: str | None, environment: Mapping[str, str]) -> Target:
    """Selects a target from, in order: the flags, the environment, the current context, and the local socket."""
    if socket_path:
        return Target(socket=socket_path)
    if not context:
        if _has_token(environment) or "FAIRWAY_LOGIN" in environment:
            return _token_target(environment)
        if environment_socket := environment.get("FAIRWAY_SOCKET"):
            return Target(socket=environment_socket)
        context = environment.get("FAIRWAY_CONTEXT")
    if context and ssh.is_url(context):
        return Target(addresses=[context])
    stored_contexts = contexts.read(contexts.folder_of(environment))
    name = context or stored_contexts.current
    return stored_target(stored_contexts, name) if name else Target(socket=SOCKET_DEFAULT)


def holds_join_token(environment: Mapping[str, str]) -> bool:
    """Returns whether FAIRWAY_TOKEN holds a token for joining hosts, not an API token. Scripts use it for both."""
    return environment.get("FAIRWAY_TOKEN", "").strip().startswith(("fairway-voter-", "fairway-worker-"))


def _has_token(environment: Mapping[str, str]) -> bool:
    return "FAIRWAY_TOKEN" in environment and not holds_join_token(environment)


def _token_target(environment: Mapping[str, str]) -> Target:
    from connection.credentials.token_session import TokenSession
    from connection.oidc.pipelines import PipelineSession  # both are slow to load

    if _has_token(environment) and "FAIRWAY_LOGIN" in environment:
        raise CommandFailed("", "FAIRWAY_TOKEN and FAIRWAY_LOGIN are both set; unset one")
    session = TokenSession(environment) if _has_token(environment) else PipelineSession(environment)
    return session_target(session)


def session_target(session: Session) -> Target:
    def refresh(target: Target, outdated: bool = False) -> Target:
        addresses, pem = session.current(outdated=outdated)
        return replace(target, addresses=addresses, pem=pem)

    return Target(addresses=session.addresses, refresh=refresh, recover=partial(refresh, outdated=True))


def stored_target(stored_contexts: contexts.Contexts, name: str) -> Target:
    context = stored_contexts.find(name)
    target = Target(
        addresses=context.addresses,
        pem=contexts.read_pem(stored_contexts, context),
        context=name,
        folder=stored_contexts.folder,
    )
    if sessions.stored_login(stored_contexts, name) is None:
        return replace(target, recover=_with_exchanged_certificate)

    def refresh(current_target: Target, early: bool = False) -> Target:
        sessions.refresh(stored_contexts.folder, name, early=early)
        latest_contexts = contexts.read(stored_contexts.folder)
        return replace(current_target, pem=contexts.read_pem(latest_contexts, latest_contexts.find(name)))

    return replace(target, refresh=refresh, recover=partial(refresh, early=True))


def _with_exchanged_certificate(target: Target) -> Target:
    assert target.folder is not None
    hosts = [host_port(address)[0] for address in target.addresses]
    return replace(target, pem=ca_rotation.exchange_certificate(target.folder, target.context, target.pem, hosts))
