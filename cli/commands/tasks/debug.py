"""Implements `debug`, which runs a container of debugging tools that shares a task's network and process namespaces."""

from __future__ import annotations

import argparse
import os
import sys

from cli.commands.tasks.exec import Session, find_task, parse_environment
from cli.connection import connect
from cli.pulling import describe_pull, pull
from connection.failure import EXIT_USAGE, CommandFailed
from proto import host_pb2

IMAGE_VARIABLE = "FAIRWAY_DEBUG_IMAGE"
IMAGE_DEFAULT = "busybox:latest"


def debug(options: argparse.Namespace) -> int:
    """Runs the container until its command exits or the user detaches, and returns the exit status."""
    command = options.command[1:] if options.command[:1] == ["--"] else options.command
    image = options.image or os.environ.get(IMAGE_VARIABLE) or IMAGE_DEFAULT
    if options.tty and not sys.stdin.isatty():
        raise CommandFailed("debug", "standard input is not a terminal; remove -t", EXIT_USAGE)
    shell = not command and sys.stdin.isatty() and sys.stdout.isatty()
    tty = options.tty or shell
    stdin = options.interactive or options.tty or shell
    cluster = connect(options)
    task = find_task(cluster, options.target, f"debug {options.target}")
    name = f"{task.app}/{task.meta.name}"
    reply = pull(cluster, image, False, sys.stderr)
    if not reply.present:
        print(describe_pull(reply), file=sys.stderr)
    start = host_pb2.ExecStart(
        task_id=task.meta.id,
        command=command,
        tty=tty,
        stdin=stdin,
        environment=parse_environment("debug", options.env, tty),
        user=options.user,
        debug=host_pb2.DebugStart(image=image),
    )
    if tty:
        print(f"{image} runs next to {name}, whose files are in /proc/1/root.", file=sys.stderr)
    return Session(cluster, f"debug {name}", start, at_terminal=tty).run()
