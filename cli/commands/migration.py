"""Implements `import swarm` and `import compose`, which write Compose files for workloads running under Docker."""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from cli.compose import project
from cli.compose.problems import ComposeRefused
from cli.migration import containers, move_plan
from cli.migration import swarm as swarm_services
from cli.migration.app import App, name_of
from cli.migration.compose_text import text_of
from cli.migration.docker_api import Docker
from cli.migration.hidden_values import dotenv
from cli.printing import humanize, output
from connection.failure import EXIT_OK, CommandFailed
from proto.process import durable

COMPOSE_FILE = "compose.yaml"


def swarm(options: argparse.Namespace) -> int:
    operation = "import the Swarm"
    swarm_state = swarm_services.Swarm.read(Docker(options.docker_host, operation))
    if swarm_state is None:
        raise CommandFailed(
            operation, "this host is not a Swarm manager; run this command on one (`docker node ls` lists them)"
        )
    return _write(
        options,
        operation,
        swarm_services.apps_of(swarm_state, options.digests),
        options.stacks,
        swarm_state.info["Name"],
    )


def compose(options: argparse.Namespace) -> int:
    operation = "import Compose projects"
    host = containers.Host.read(Docker(options.docker_host, operation))
    return _write(options, operation, containers.apps_of(host, options.digests), options.projects, host.name)


def _write(options: argparse.Namespace, operation: str, apps: list[App], names: Sequence[str], host_name: str) -> int:
    apps_by_name = {app.name: app for app in apps}
    for name in names:
        if name_of(name) not in apps_by_name:
            raise CommandFailed(
                operation,
                f"there is no {name} on {host_name}; there is {', '.join(apps_by_name) or 'nothing that runs'}",
            )
    selected_apps = [apps_by_name[name_of(name)] for name in dict.fromkeys(names)] if names else apps
    if not selected_apps:
        raise CommandFailed(operation, f"found nothing to import on {host_name}")
    contents = {app.name: _files(app, host_name, options.with_secrets) for app in selected_apps}
    folder = Path(options.to)
    if not options.force:
        existing = [
            folder / app / name for app, files in contents.items() for name in files if (folder / app / name).exists()
        ]
        if existing:
            suffix = f" and {humanize.plural(len(existing) - 1, 'other file')}" if len(existing) > 1 else ""
            raise CommandFailed(
                operation,
                f"{existing[0]}{suffix} would be overwritten; use --force to allow this, or --to for another folder",
            )
    rows = []
    report = []
    for app in selected_apps:
        app_folder = folder / app.name
        try:
            _save(app_folder, contents[app.name])
        except OSError as error:
            raise CommandFailed(operation, f"{error.filename or app_folder}: {error.strerror or error}") from error
        _warn_if_not_deployable(app, app_folder)
        counts = (str(len(items)) for items in (app.services, app.copies, app.notes))
        rows.append((app.name, *counts, str(app_folder / move_plan.FILE)))
        report.append(
            {"app": app.name, "folder": str(app_folder), "services": sorted(app.services), "notes": app.notes}
        )
    if options.output == "json":
        output.print_json(report)
    else:
        output.print_table(("APP", "SERVICES", "VOLUMES TO MOVE", "DIFFERENCES", "HOW TO MOVE IT"), rows)
    return EXIT_OK


def _files(app: App, host_name: str, with_secrets: bool) -> dict[str, tuple[bytes, int]]:
    """Returns the content and mode of each file to write, keyed by file name."""
    files = {name: (content, 0o644) for name, content in app.files.items()}
    files[COMPOSE_FILE] = text_of(app).encode(), 0o644
    files[move_plan.FILE] = move_plan.page(app, host_name, not with_secrets).encode(), 0o644
    if app.variables and with_secrets:
        files[".env"] = dotenv(app.variables).encode(), 0o600
    return files


def _save(folder: Path, files: dict[str, tuple[bytes, int]]) -> None:
    durable.make_folder(folder)
    umask = os.umask(0o077)  # the umask can only be read by setting it
    os.umask(umask)
    for name, (content, mode) in files.items():
        durable.write(folder / name, content, mode & ~umask)


def _warn_if_not_deployable(app: App, folder: Path) -> None:
    """Warns if `fairway deploy` would reject the app. Ignores config files that the user has yet to supply."""
    configs = {
        key: config if config["file"][2:] in app.files else {"content": "-"} for key, config in app.configs.items()
    }
    text = text_of(replace(app, configs=configs))
    try:
        project.parse(text, COMPOSE_FILE, folder, app.variables)
    except ComposeRefused as error:
        output.warn(f"{folder / COMPOSE_FILE} needs a change before it can be deployed: {error}")
