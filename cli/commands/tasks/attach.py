"""Implements `attach`, which connects to a task's main process until it exits or the user detaches."""

from __future__ import annotations

import argparse
import sys

from cli import terminal
from cli.commands.tasks.exec import Session, find_task
from cli.connection import connect
from connection.failure import EXIT_USAGE, CommandFailed
from proto import host_pb2


def attach(options: argparse.Namespace) -> int:
    try:
        keys = terminal.parse_keys(options.detach_keys)
    except ValueError as error:
        raise CommandFailed("--detach-keys", str(error), EXIT_USAGE) from None
    cluster = connect(options)
    task = find_task(cluster, options.target, f"attach to {options.target}")
    name = f"{task.app}/{task.meta.name}"
    container = task.spec.container
    start = host_pb2.ExecStart(
        task_id=task.meta.id, attach=True, tty=container.tty, stdin=container.stdin_open and not options.no_stdin
    )
    at_terminal = start.tty and start.stdin and sys.stdin.isatty()
    detach_hint = f"press {options.detach_keys} to detach" if at_terminal and keys else "press Ctrl-C to detach"
    if options.sig_proxy and not at_terminal:
        detach_hint = "signals are forwarded; press Ctrl-C three times to detach"
    if sys.stderr.isatty():
        print(f"Attached to {name}; {detach_hint}.", file=sys.stderr)
    session = Session(
        cluster,
        f"attach to {name}",
        start,
        at_terminal=at_terminal,
        pass_signals=options.sig_proxy or at_terminal,
        detach_keys=keys if at_terminal else b"",
    )
    status = session.run()
    if at_terminal and session.detached:
        print(f"\nDetached from {name}, which keeps running.", file=sys.stderr)
    return status
