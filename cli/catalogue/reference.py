"""Generates the manual's command reference from the declared commands. `--check` only tests that it is current."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from cli.catalogue.aliases import ALIASES, VERBS
from cli.catalogue.command import Command, Option
from cli.catalogue.families import COMMANDS, LISTED, family_help
from cli.catalogue.form_options import options_of
from cli.catalogue.overview import GROUPS, paths_below
from connection.failure import EXIT_STATUSES, OWN_EXIT_STATUS
from spec.pages import DOCS
from spec.reference import pages, write

MODULE = "cli.catalogue.reference"
FOLDER = DOCS / "reference/commands"
_USAGE_BY_NARGS = {None: "{}", "?": "[{}]", "+": "{}...", "*": "[{}...]", "...": "[{}...]"}


def files() -> dict[Path, str]:
    """Returns the content of each generated page, keyed by path."""
    aliases = {**ALIASES, **{command.path: command.replaced_by for command in COMMANDS if command.replaced_by}}
    aliases |= {f"KIND {old}": f"KIND {new}" for old, new in VERBS.items()}
    sections = {
        "commands": [*_index()][:-1],
        "aliases": _table("Alias | Command", (f"`{old}` | `{new}`" for old, new in sorted(aliases.items()))),
        "exit statuses": [
            *_table("Status | Meaning", (f"{status} | {meaning}" for status, meaning in EXIT_STATUSES.items())),
            "",
            OWN_EXIT_STATUS,
        ],
    }
    command_names = " ".join(GROUPS.values()).split()
    return pages(sections, MODULE) | {FOLDER / f"{word}.md": "\n".join(_page(word)) for word in command_names}


def _index() -> Iterator[str]:
    for title, command_names in GROUPS.items():
        summaries = {name: family_help(name).rstrip(".") or LISTED[name].summary for name in command_names.split()}
        rows = (f"[`{name}`](commands/{name}.md) | {_markdown(summary)}" for name, summary in summaries.items())
        yield from (f"## {title}", "", *_table("Command | Description", rows), "")


def _page(name: str) -> Iterator[str]:
    yield from (f"# fairway {name}", "", f"<!-- made by python -m {MODULE} -->", "")
    if name not in LISTED:
        yield from (family_help(name), "")
    for path in paths_below(name):
        if path != name:
            yield from (f"## fairway {path}", "")
        yield from _command(LISTED[path])
    yield from ("[Commands](../commands.md) lists the other commands, and the options that all of them take.", "")


def _command(command: Command) -> Iterator[str]:
    options = [option for option in options_of(command) if not option.hidden]
    usage_options = [
        option for option in options if not option.names[0].startswith("-") or option.settings.get("required")
    ]
    usage = ["fairway", command.path, *["[OPTIONS]"] * (usage_options != options), *map(_format_option, usage_options)]
    yield from (
        _markdown(command.help),
        "",
        "```sh",
        *command.examples,
        "```",
        "",
        f"Usage: `{' '.join(usage)}`",
        "",
    )
    rows = [
        # GitHub ends a table cell at a "|" even inside a code span, and MkDocs would show the backslash of "\|".
        f"`{_format_option(option).replace('|', ' or ')}` | "
        f"{_markdown(option.settings.get('help', '').replace('%%', '%'))}"
        for option in options
        if "help" in option.settings or option not in usage_options
    ]
    if rows:
        yield from (*_table("Argument | Description", rows), "")


def _format_option(option: Option) -> str:
    settings = option.settings
    choices = f"{{{','.join(settings['choices'])}}}" if "choices" in settings else ""
    value = settings.get("metavar") or choices or option.names[-1].lstrip("-").upper()
    takes_value = not str(settings.get("action")).startswith("store_") and settings.get("nargs") != 0
    value = _USAGE_BY_NARGS[settings.get("nargs")].format(value) if takes_value else ""
    return f"{', '.join(option.names)} {value}".strip() if option.names[0].startswith("-") else value


def _markdown(help_text: str) -> str:
    """Converts help text to Markdown, leaving its code spans unchanged."""
    parts = re.sub(r"'(fairway [^']+)'", r"`\1`", help_text).split("`")
    parts[::2] = (re.sub(r"[*|\\]", r"\\\g<0>", part).replace("<", "&lt;") for part in parts[::2])
    return "`".join(parts)


def _table(header: str, rows: Iterable[str]) -> list[str]:
    return [f"| {row} |" for row in (header, "--- | ---", *rows)]


if __name__ == "__main__":
    sys.exit(write(files(), MODULE))
