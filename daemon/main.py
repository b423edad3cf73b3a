"""Implements the `fairwayd` command."""

from __future__ import annotations

import argparse
import gc
import logging
import os
import signal
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from daemon.node.config import sections as configuration
from daemon.node.config.file import load
from daemon.node.errors import Refused
from daemon.node.host.description import fairway_version
from daemon.node.identity.identity import IdentityBroken
from daemon.node.process import memory, watchdog
from daemon.node.process.systemd import notify
from daemon.server.cleanup import clean, shut_down
from daemon.server.fairwayd import Fairwayd
from daemon.server.machine import Machine
from net.errors import NetworkError
from proto.process import grpc_trio, umask
from raft import interpreter
from raft.errors import MemberFault
from runtime.errors import RuntimeFailure

# The gRPC port also accepts TLS 1.2. gRPC lets the client choose the cipher, so only one is offered for that version.
TLS_CIPHERS = "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256:ECDHE-ECDSA-AES128-GCM-SHA256"
EXIT_CONFIGURATION = 78  # EX_CONFIG of sysexits(3)


def main() -> int:
    """Runs the daemon until SIGTERM or SIGINT. Returns 0, 1 on failure, or 78 for invalid settings."""
    arguments = _parser().parse_args()
    logging.basicConfig(
        stream=sys.stderr,
        level=arguments.log_level.upper(),
        format="%(asctime)s %(levelname)-7s %(name)s: %(message)s",
    )
    try:
        config = load(arguments.config)
    except configuration.ConfigError as error:
        if arguments.check or not arguments.shutdown:
            return _fail(str(error), EXIT_CONFIGURATION)
        # Invalid settings may be why the daemon is not running, and the tasks must still be stopped at a shutdown.
        logging.getLogger(__name__).warning("using the default settings: %s", error)
        config = configuration.Config()
    if arguments.check:
        return 0
    if os.geteuid() != 0:
        return _fail("fairwayd must run as root: it makes network namespaces, mounts and containers", 1)
    os.umask(umask.PRIVATE)
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    os.environ.setdefault("GRPC_SSL_CIPHER_SUITES", TLS_CIPHERS)
    # Otherwise gRPC logs every failed handshake: one a second for a host whose certificate has expired.
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    if arguments.clean or arguments.shutdown:
        return _run_once(clean if arguments.clean else shut_down, config)
    interpreter.tune()
    memory.limit_arenas()
    failure = ""
    try:
        grpc_trio.run(_run, config, arguments.config or configuration.DEFAULT_PATH)
    except* (Refused, IdentityBroken, MemberFault) as group:
        failure = "; ".join(str(error) for error in _leaf_exceptions(group))
    return _fail(failure, 1) if failure else 0


def _run_once(job: Callable[[configuration.Config, Machine], Awaitable[None]], config: configuration.Config) -> int:
    try:
        grpc_trio.run(job, config, Machine(config))
    except* (Refused, NetworkError, RuntimeFailure, OSError) as group:
        failure = "; ".join(str(error) for error in _leaf_exceptions(group))
    else:
        return 0
    return _fail(failure, 1)


async def _run(config: configuration.Config, settings_file: Path) -> None:
    async with trio.open_nursery() as nursery:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            daemon = Fairwayd(config, Machine(config, settings_file))
            await nursery.start(daemon.run)
            # Exempt the objects that live as long as the daemon from later garbage collections.
            gc.collect()
            gc.freeze()
            notify("READY=1")
            nursery.start_soon(watchdog.feed, daemon.consensus_stalled_s)
            nursery.start_soon(memory.trim_periodically)
            async for _ in signals:
                logging.getLogger(__name__).info("stopping; containers go on running unless the host shuts down")
                notify("STOPPING=1")
                await daemon.hand_over()
                nursery.cancel_scope.cancel()
                break
    daemon.life.end()


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="fairwayd", description="The Fairway daemon: one on every host of a cluster, run by systemd."
    )
    parser.add_argument("--config", type=Path, help=f"settings; default {configuration.DEFAULT_PATH}")
    job = parser.add_mutually_exclusive_group()
    job.add_argument("--shutdown", action="store_true", help="for systemd: at a shutdown, stop the remaining tasks")
    job.add_argument(
        "--clean", action="store_true", help="end this host's tasks and take its network away; state and data stay"
    )
    parser.add_argument("--check", action="store_true", help="only say whether the settings are right")
    parser.add_argument(
        "--log-level", default="info", choices=["debug", "info", "warning", "error"], help="default info"
    )
    parser.add_argument("--version", action="version", version=f"fairwayd {fairway_version()}")
    return parser


def _leaf_exceptions(group: BaseExceptionGroup[BaseException]) -> list[BaseException]:
    errors: list[BaseException] = []
    for error in group.exceptions:
        errors.extend(_leaf_exceptions(error) if isinstance(error, BaseExceptionGroup) else [error])
    return errors


def _fail(message: str, status: int) -> int:
    sys.stderr.write(f"fairwayd: {message}\n")
    return status


if __name__ == "__main__":
    sys.exit(main())
