"""Writes an app's migration plan as a Markdown page with the exact commands."""

from __future__ import annotations

from collections.abc import Iterable

from cli.migration.app import App

FILE = "MOVE.md"


def page(app: App, host: str, omits_secrets: bool) -> str:
    """Returns the plan to run on `host`.

    `omits_secrets` means that the secret values in `app.variables` are not written to `.env`.
    """
    lines = [
        f"# Move {app.name} to Fairway",
        "",
        f"`compose.yaml` describes {app.origin} as it was running on {host}. Nothing has been changed there yet. Run "
        "these commands there as root, in this folder, with a context for the new cluster (`fairway context ls`).",
        "",
        "## Before",
        "",
        "The old app keeps running during these steps.",
        *(_dependency_lines(app)),
        *(_variables(app, omits_secrets)),
    ]
    for purpose, commands in app.preparations.items():
        lines += ["", f"{purpose}:", "", *_commands(commands)]
    lines += ["", "Check what the deploy will do:", "", *_commands(["fairway plan compose.yaml"])]
    lines += [
        "",
        "## The move",
        "",
        f"{app.name} is down from the first of these commands until the last.",
        "",
        *_commands(app.stops),
    ]
    for copy in app.copies:
        import_command = f"fairway volume import {app.name}/{copy.volume}"
        lines += [
            "",
            f"{copy.what[0].upper()}{copy.what[1:]}:",
            "",
            *_commands([f"{copy.command} |\n  {import_command}"]),
        ]
    lines += ["", "Start the new app:", "", *_commands(["fairway deploy compose.yaml"])]
    lines += [
        "",
        "## Afterwards",
        "",
        "To go back to the old app, with its data as it was before the move:",
        "",
        *_commands([f"fairway rm {app.name} --volumes", *app.starts_again]),
        "",
        "To remove the old app. Its volumes stay until `docker volume rm`:",
        "",
        *_commands(app.removals),
    ]
    if app.notes:
        lines += ["", "## Differences", "", *(f"- {note}" for note in app.notes)]
    return "\n".join(lines) + "\n"


def _dependency_lines(app: App) -> Iterable[str]:
    if app.needs:
        yield ""
        yield f"It uses networks or volumes of {', '.join(sorted(app.needs))}, which has to be moved first."


def _variables(app: App, omits_secrets: bool) -> Iterable[str]:
    if app.variables:
        yield ""
        names = ", ".join(f"`{name}`" for name in sorted(app.variables))
        if omits_secrets:
            yield f"Write the values of {names} to `.env` as NAME=value, or run the import with `--with-secrets`."
        else:
            yield f"`.env` holds the values of {names}. Keep it out of version control."


def _commands(commands: Iterable[str]) -> Iterable[str]:
    for command in commands:
        for line in command.split("\n"):
            yield f"    {line}"
