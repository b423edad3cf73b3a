"""What may follow each command on a command line, from the catalogue. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field

from cli.catalogue.command import Command, Option
from cli.catalogue.families import FAMILIES, LISTED
from cli.catalogue.form_options import options_of
from spec.stored import STORED

# Words in the metavar of an argument, and the kind of names that complete.py lists for it.
KINDS = {
    "APP/SERVICE": "APP/SERVICE",
    "SERVICE=N": "SERVICE=",
    "JOB": "JOB",
    "APP[/SERVICE]": "APP|APP/SERVICE",
    "CONTEXT": "CONTEXT",
    "TENANT": "TENANT",
    "FILE": "FILE",  # of this machine: the shells know them
    "FOLDER": "FILE",
    **{each.noun.upper(): each.noun.upper() for each in STORED},
}
TEXT = "-"  # a value that nothing is known of
EVERYWHERE = {"--context": "CONTEXT", "--socket": "FILE", "--tenant": "TENANT"}


@dataclass
class Facts:
    """`below`: words that lead to further commands; `words`: choices of an argument. Both with what they mean.
    `values`: what an option takes: a kind, choices with commas between them, or TEXT."""

    below: dict[str, str] = field(default_factory=dict)
    words: dict[str, str] = field(default_factory=dict)
    options: dict[str, str] = field(default_factory=lambda: {"--help": "show help", **dict.fromkeys(EVERYWHERE, "")})
    values: dict[str, str] = field(default_factory=lambda: dict(EVERYWHERE))
    kinds: str = ""
    runs_command: bool = False  # what follows the first name is a command line of its own


def facts() -> dict[str, Facts]:
    """By the path of a command or family; "" is what follows `fairway`."""
    found: dict[str, Facts] = {"": Facts()}
    for command in LISTED.values():
        path = command.path.split()
        for depth, word in enumerate(path):
            around, here = " ".join(path[:depth]), " ".join(path[: depth + 1])
            about = FAMILIES.get(here, "") or command.summary
            found.setdefault(around, Facts()).below.setdefault(word, about)
        _add(found.setdefault(command.path, Facts()), command)
    return found


def _add(here: Facts, command: Command) -> None:
    kinds: list[str] = []
    for option in options_of(command):
        if option.hidden:
            continue
        if option.names[0].startswith("-"):
            for name in option.names:
                here.options[name] = str(option.settings.get("help", ""))
                if "action" not in option.settings or option.settings["action"] == "append":
                    here.values[name] = _value(option)
            continue
        here.runs_command = here.runs_command or option.settings.get("nargs") == "..."
        here.words.update(dict.fromkeys((*option.settings.get("choices", ()), *option.offered), ""))
        kinds += _kinds(option)
    here.kinds = "|".join(dict.fromkeys(kinds))


def _value(option: Option) -> str:
    choices = option.settings.get("choices")
    return ",".join(choices) if choices else "|".join(_kinds(option)) or TEXT


def _kinds(option: Option) -> list[str]:
    words = str(option.settings.get("metavar", "")).strip("[]").split("|")
    return [KINDS[word] for word in words if word in KINDS]
