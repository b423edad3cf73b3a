"""Runs the web UI's server, which a voter starts after `fairway ui enable`; see daemon/server/web_page/process.py.

The daemon writes the settings to standard input as WebPageOrder messages, one per line in hexadecimal. A `Ticket`
holds what an OIDC login needs: the voters' addresses, the hash of the cluster's CA and the provider.
"""

from __future__ import annotations

# The two unused imports would otherwise load lazily, after dropping root, when their files may be unreadable.
import encodings.idna  # noqa: F401
import logging
import os
import socket
import ssl
import sys
import threading
from functools import partial

import cryptography.hazmat.backends.openssl.backend  # noqa: F401
import trio

from connection.failure import CommandFailed
from proto.accounts_api_pb2 import Ticket
from proto.web_page_pb2 import WebPageOrder
from web import server
from web.connections import ClusterConnection, with_token
from web.files import Files
from web.logins import BrowserLogin
from web.team import TeamSite

IP_FREEBIND = 15  # a Linux socket option that allows binding to an address that the host does not have yet
OPEN_FILES_MAX = 16_384


class _Credentials:
    """Implements web.team.Credentials with the daemon's latest settings."""

    def __init__(self, settings: WebPageOrder) -> None:
        self.settings = settings

    @property
    def cluster_name(self) -> str:
        return self.settings.cluster_name

    @property
    def providers(self) -> list[str]:
        return [link.oidc.provider for link in self.settings.logins]

    def with_token(self, text: str) -> ClusterConnection:
        return with_token(self.settings.voters, text)

    def begin_login(self, provider: str) -> BrowserLogin:
        return BrowserLogin(partial(self._link, provider))

    def _link(self, provider: str) -> Ticket:
        for link in self.settings.logins:
            if link.oidc.provider == provider:
                return Ticket(addresses=self.settings.voters, ca_sha256=link.ca_sha256, oidc=link.oidc)
        raise CommandFailed("", "the cluster has no such provider")


def main() -> None:
    logging.basicConfig(format="fairway-ui: %(message)s")
    settings = _read_settings()
    files = Files()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.minimum_version = ssl.TLSVersion.TLSv1_3
    _drop_root(settings.user_id)
    _load_identity(tls, settings.identity_pem)
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
    try:
        listener.bind((settings.address, settings.port))
    except OSError as error:
        sys.exit(f"fairway-ui: cannot listen on {settings.address}:{settings.port}: {error.strerror}")
    credentials = _Credentials(settings)

    def reload_settings(token: trio.lowlevel.TrioToken) -> None:
        while True:
            credentials.settings = _read_settings()
            token.run_sync_soon(_load_identity, tls, credentials.settings.identity_pem)

    async def serve() -> None:
        threading.Thread(target=reload_settings, args=(trio.lowlevel.current_trio_token(),), daemon=True).start()
        await server.serve(TeamSite(settings.host, credentials), files, listener, tls)

    trio.run(serve)


def _read_settings() -> WebPageOrder:
    if not (line := sys.stdin.readline()).endswith("\n"):
        os._exit(0)  # the daemon has ended
    return WebPageOrder.FromString(bytes.fromhex(line))


def _drop_root(user_id: int) -> None:
    """Drops root privileges. The process then dumps no core, and its new user cannot trace it."""
    import resource  # Windows lacks this module, and only hosts run this code

    with open("/proc/self/oom_score_adj", "w") as file:  # noqa: PTH123
        file.write("0")  # drops the OOM protection inherited from the daemon
    files_max = min(OPEN_FILES_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    os.setgroups([])
    os.setresgid(user_id, user_id, user_id)
    os.setresuid(user_id, user_id, user_id)


def _load_identity(tls: ssl.SSLContext, pem: bytes) -> None:
    """Loads the key and certificate through a memfd, because the ssl module reads keys only from files."""
    with os.fdopen(os.memfd_create("identity"), "wb", 0) as file:
        file.write(pem)
        tls.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
