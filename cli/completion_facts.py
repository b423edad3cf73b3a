"""Derives shell completion data from the command catalogue, which declares all commands and their options. Pure.

A family is a group of subcommands, such as `volume`. `STORED` lists the kinds of objects that the cluster stores.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from cli.catalogue.command import Command, Option
from cli.catalogue.families import FAMILIES, LISTED
from cli.catalogue.form_options import options_of
from spec.stored import STORED

# Maps a word in an argument's metavar to the kind of names that complete.py lists for it.
KINDS = {
    "APP/SERVICE": "APP/SERVICE",
    "SERVICE=N": "SERVICE=",
    "JOB": "JOB",
    "APP[/SERVICE]": "APP|APP/SERVICE",
    "CONTEXT": "CONTEXT",
    "TENANT": "TENANT",
    "FILE": "FILE",  # local files, which the shell completes itself
    "FOLDER": "FILE",
    **{kind.noun.upper(): kind.noun.upper() for kind in STORED},
}
TEXT = "-"  # free text, without completions
EVERYWHERE = {"--context": "CONTEXT", "--socket": "FILE", "--tenant": "TENANT"}  # options of every command


@dataclass
class Facts:
    """Describes what may follow a command.

    `below` maps subcommands to their descriptions, and `words` does the same for choices of positional arguments.
    `values` maps an option to what it takes: a kind of name, comma-separated choices, or TEXT.
    """

    below: dict[str, str] = field(default_factory=dict)
    words: dict[str, str] = field(default_factory=dict)
    options: dict[str, str] = field(default_factory=lambda: {"--help": "show help", **dict.fromkeys(EVERYWHERE, "")})
    values: dict[str, str] = field(default_factory=lambda: dict(EVERYWHERE))
    kinds: str = ""  # the kinds of names that positional arguments take, separated by "|"
    runs_command: bool = False  # the words after the first name are another command line, as with `exec`


def facts() -> dict[str, Facts]:
    """Returns the completion data by command or family path. The key "" is the top level."""
    facts_by_path: dict[str, Facts] = {"": Facts()}
    for command in LISTED.values():
        path = command.path.split()
        for depth, word in enumerate(path):
            parent = " ".join(path[:depth])
            current = " ".join(path[: depth + 1])
            description = FAMILIES.get(current, "") or command.summary
            facts_by_path.setdefault(parent, Facts()).below.setdefault(word, description)
        _add_options(facts_by_path.setdefault(command.path, Facts()), command)
    return facts_by_path


def _add_options(command_facts: Facts, command: Command) -> None:
    kinds: list[str] = []
    for option in options_of(command):
        if option.hidden:
            continue
        if option.names[0].startswith("-"):
            for name in option.names:
                command_facts.options[name] = str(option.settings.get("help", ""))
                if "action" not in option.settings or option.settings["action"] == "append":
                    command_facts.values[name] = _value_kind(option)
            continue
        command_facts.runs_command = command_facts.runs_command or option.settings.get("nargs") == "..."
        command_facts.words.update(dict.fromkeys((*option.settings.get("choices", ()), *option.offered), ""))
        kinds += _kinds(option)
    command_facts.kinds = "|".join(dict.fromkeys(kinds))


def _value_kind(option: Option) -> str:
    choices = option.settings.get("choices")
    return ",".join(choices) if choices else "|".join(_kinds(option)) or TEXT


def _kinds(option: Option) -> list[str]:
    words = str(option.settings.get("metavar", "")).strip("[]").split("|")
    return [KINDS[word] for word in words if word in KINDS]
