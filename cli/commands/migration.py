"""`import swarm` and `import compose`: what runs under Docker, written as files."""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from cli.compose import project
from cli.compose.problems import ComposeRefused
from cli.failure import EXIT_OK, CommandFailed
from cli.migration import containers, move_plan
from cli.migration import swarm as swarm_services
from cli.migration.app import App, name_of
from cli.migration.compose_text import text_of
from cli.migration.docker_api import Docker
from cli.migration.hidden_values import dotenv
from cli.printing import output, words
from proto.process import durable

COMPOSE_FILE = "compose.yaml"


def swarm(options: argparse.Namespace) -> int:
    operation = "import the Swarm"
    found = swarm_services.Swarm.read(Docker(options.docker_host, operation))
    if found is None:
        raise CommandFailed(
            operation, "this host is not a Swarm manager; run this command on one (`docker node ls` lists them)"
        )
    return _write(
        options, operation, swarm_services.apps_of(found, options.digests), options.stacks, found.info["Name"]
    )


def compose(options: argparse.Namespace) -> int:
    operation = "import Compose projects"
    host = containers.Host.read(Docker(options.docker_host, operation))
    return _write(options, operation, containers.apps_of(host, options.digests), options.projects, host.name)


def _write(options: argparse.Namespace, operation: str, apps: list[App], wanted: Sequence[str], where: str) -> int:
    known = {app.name: app for app in apps}
    for name in wanted:
        if name_of(name) not in known:
            raise CommandFailed(
                operation, f"there is no {name} on {where}; there is {', '.join(known) or 'nothing that runs'}"
            )
    chosen = [known[name_of(name)] for name in dict.fromkeys(wanted)] if wanted else apps
    if not chosen:
        raise CommandFailed(operation, f"found nothing to import on {where}")
    contents = {app.name: _files(app, where, options.with_secrets) for app in chosen}
    folder = Path(options.to)
    if not options.force:
        there = [
            folder / app / name for app, files in contents.items() for name in files if (folder / app / name).exists()
        ]
        if there:
            more = f" and {words.plural(len(there) - 1, 'other file')}" if len(there) > 1 else ""
            raise CommandFailed(
                operation,
                f"{there[0]}{more} would be overwritten; use --force to allow this, or --to for another folder",
            )
    rows, report = [], []
    for app in chosen:
        place = folder / app.name
        try:
            _save(place, contents[app.name])
        except OSError as error:
            raise CommandFailed(operation, f"{error.filename or place}: {error.strerror or error}") from error
        _check(app, place)
        counts = (str(len(each)) for each in (app.services, app.copies, app.notes))
        rows.append((app.name, *counts, str(place / move_plan.FILE)))
        report.append({"app": app.name, "folder": str(place), "services": sorted(app.services), "notes": app.notes})
    if options.output == "json":
        output.print_json(report)
    else:
        output.print_table(("APP", "SERVICES", "VOLUMES TO MOVE", "DIFFERENCES", "HOW TO MOVE IT"), rows)
    return EXIT_OK


def _files(app: App, where: str, with_secrets: bool) -> dict[str, tuple[bytes, int]]:
    """Name -> content and mode."""
    files = {name: (content, 0o644) for name, content in app.files.items()}
    files[COMPOSE_FILE] = text_of(app).encode(), 0o644
    files[move_plan.FILE] = move_plan.page(app, where, not with_secrets).encode(), 0o644
    if app.variables and with_secrets:
        files[".env"] = dotenv(app.variables).encode(), 0o600
    return files


def _save(folder: Path, files: dict[str, tuple[bytes, int]]) -> None:
    durable.make_folder(folder)
    os.umask(umask := os.umask(0o077))
    for name, (content, mode) in files.items():
        durable.write(folder / name, content, mode & ~umask)


def _check(app: App, folder: Path) -> None:
    """Says what `fairway deploy` would refuse. Files that a person brings yet do not count."""
    there = {key: part if part["file"][2:] in app.files else {"content": "-"} for key, part in app.configs.items()}
    text = text_of(replace(app, configs=there))
    try:
        project.parse(text, COMPOSE_FILE, folder, app.variables)
    except ComposeRefused as refused:
        output.warn(f"{folder / COMPOSE_FILE} needs a change before it can be deployed: {refused}")
