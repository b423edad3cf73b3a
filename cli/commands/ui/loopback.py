"""Implements `fairway ui`, which serves the web UI on localhost with the rights of the current context's user.

The user signs in by opening a one-time link that this command prints.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import socket
import sys
import threading
import webbrowser
from functools import partial

import trio

from cli.connection import connect
from connection import system
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from connection.transport.addresses import host_port
from proto.accounts_api_pb2 import GetCallerRequest, VoterAddress
from proto.contexts_pb2 import GetContextRequest
from web import server
from web.connections import ClusterConnection, with_token
from web.files import Files
from web.loopback import ADDRESS, LoopbackSite
from web.upstream import Upstream

PORT_DEFAULT = 7480  # with a fixed port, bookmarks and the page's settings in the browser stay valid
_OPERATION = "open the web page"


def serve(options: argparse.Namespace) -> int:
    with _listener(options.port) as listener, contextlib.closing(connect(options)) as cluster:
        context = cluster.read(_OPERATION).GetContext(GetContextRequest())
        caller = (
            cluster.read(_OPERATION).GetCaller(GetCallerRequest()).actor if context.has_leader else "the context's user"
        )
        addresses = dict.fromkeys([*(cluster.target.addresses if cluster.target.pem else ()), *context.voter_addresses])
        voters = [
            VoterAddress(host=host, api_port=port, join_port=context.join_port)
            for host, port in map(host_port, addresses)
        ]
        spare_connections = [cluster]  # the first session reuses this connection, which avoids a second SSH login

        def upstream() -> Upstream:
            connection: Cluster = spare_connections.pop() if spare_connections else cluster.successor(failed=False)
            return Upstream(ClusterConnection(connection), cluster.tenant)

        port = listener.getsockname()[1]
        site = LoopbackSite(port, cluster.target.context, upstream, partial(with_token, voters), cluster.tenant)
        trio.run(_serve, site, listener, caller, not options.no_browser)
    return EXIT_OK


def _listener(port: int | None) -> socket.socket:
    if port is None:
        with contextlib.suppress(OSError):
            return socket.create_server((ADDRESS, PORT_DEFAULT))
    if not 0 <= (port or 0) < 1 << 16:
        raise CommandFailed("--port", "a port is a number from 1 to 65535, or 0 for any", EXIT_USAGE)
    try:
        return socket.create_server((ADDRESS, port or 0))
    except OSError as error:
        raise CommandFailed(
            f"listen on {ADDRESS}:{port}", f"{os.strerror(error.errno or 0)}; choose another --port"
        ) from None


async def _serve(site: LoopbackSite, listener: socket.socket, caller: str, opens_browser: bool) -> None:
    with trio.open_signal_receiver(*system.signals("SIGINT", "SIGTERM", "SIGHUP")) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.serve, site, Files(), listener)
            print(
                f"Serving the web page as {caller}. A link works once; Enter prints another, Ctrl-C stops.",
                file=sys.stderr,
            )
            print(site.new_link(), flush=True)
            if opens_browser:
                _open_browser(site)
            token = trio.lowlevel.current_trio_token()
            threading.Thread(target=_print_links, args=(site, token), daemon=True).start()
            await anext(signals)
            nursery.cancel_scope.cancel()


def _open_browser(site: LoopbackSite) -> None:
    is_linux = sys.platform == "linux"
    has_screen = not is_linux or any(os.environ.get(name) for name in ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER"))
    # If the browser is a local Linux process, the one-time link can be limited to this user's ID.
    browser_is_local = is_linux and "WSL_DISTRO_NAME" not in os.environ
    link = site.new_link({os.getuid(), int(os.environ.get("SUDO_UID") or os.getuid())} if browser_is_local else ())

    def start() -> None:
        if not has_screen or not webbrowser.open(link):  # without a screen, a text browser would take the terminal
            print("No browser could be started; open the link yourself.", file=sys.stderr)

    threading.Thread(target=start, daemon=True).start()


def _print_links(site: LoopbackSite, token: trio.lowlevel.TrioToken) -> None:
    # With SIGTTIN blocked, reading the terminal from a background job fails instead of stopping the process.
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTIN])
    with contextlib.suppress(OSError, trio.RunFinishedError):
        while data := os.read(0, 4096):
            for _ in range(data.count(b"\n")):
                trio.from_thread.run_sync(lambda: print(site.new_link(), flush=True), trio_token=token)
