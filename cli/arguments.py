"""Builds the argument parser from the command catalogue.

A command's path is its words, such as "host ls". A family is a command that has subcommands, such as "host". "Foreign
commands" are those of other tools, such as Docker, which are translated or answered with a hint.
"""

from __future__ import annotations

import argparse
import functools
import sys
from collections.abc import Sequence
from typing import Any, NoReturn

from cli import foreign_commands
from cli.catalogue import families as catalogue
from cli.catalogue import overview
from cli.catalogue.command import COMPOSE, Command, OneName, Option
from cli.catalogue.form_options import options_of
from cli.suggestions import close_matches
from connection.failure import EXIT_OK, EXIT_USAGE

_FIRST_WORDS = frozenset(command.path.partition(" ")[0] for command in catalogue.COMMANDS)
# Compose options that may come before the command, with the same meaning as after it.
_COMPOSE_OPTIONS = frozenset({"-f", "--file", "-p", "--project-name", "--profile", "--env-file", "--project-directory"})
# These commands read no Compose file, so Compose options only select the app.
_COMMANDS_WITHOUT_FILE = frozenset(
    {"cp", "exec", "kill", "logs", "ps", "restart", "run", "scale", "start", "stats", "stop", "top"}
)
# Maps each global option that may come before the command to its long name. All of them take a value.
_GLOBAL_OPTIONS = {
    "--context": "--context",
    "--socket": "--socket",
    "-c": "--context",
    "--tenant": "--tenant",
}


class _Parser(argparse.ArgumentParser):
    def format_help(self) -> str:
        return overview.short_help() if self.prog == "fairway" else super().format_help()

    def error(self, message: str) -> NoReturn:
        print(f"fairway: {message}\nSee '{self.prog} --help'.", file=sys.stderr)
        sys.exit(EXIT_USAGE)

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if action.choices is not None and value not in action.choices:
            if action.metavar == "COMMAND":
                suggestions = close_matches(value, action.choices)
                hint = f"; did you mean {' or '.join(suggestions)}?" if suggestions else ""
                self.error(f"there is no command {value!r}{hint}")
            if action.dest == "output":
                self.error(f"output is {', '.join(action.choices)}, not {value!r}; for jq and scripts, use -o json")
        super()._check_value(action, value)


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    """Parses a command line. The result's `run` names the function to call.

    Exits with status 2 on a usage error, and with 0 after --help.
    """
    global_options, compose_options, words = _split(arguments)
    if compose_options and words[:1] == ["rm"]:  # after `rm`, -f means --force and would skip the confirmation
        _fail(f"rm takes no {compose_options[0]} before it; type: fairway rm APP/SERVICE")
    project_options = (
        _chosen_project(compose_options) if compose_options and _COMMANDS_WITHOUT_FILE.intersection(words[:1]) else None
    )
    if project_options is None:
        words[1:1] = compose_options
    if words == ["help", "all"]:
        print(overview.full_help(), end="", flush=True)
        sys.exit(EXIT_OK)
    try:
        words = foreign_commands.translate(words, catalogue.PATHS)
    except foreign_commands.Hint as hint:
        _fail(str(hint))
    parser = build(_FIRST_WORDS.intersection(words), alone=_bare_family_command(words))
    options, unknown_words = parser.parse_known_args([*global_options, *words])
    if unknown_words:
        _reject_unknown(options, unknown_words)
    if not hasattr(options, "run"):
        options.parser.print_help(sys.stderr)
        sys.exit(EXIT_USAGE)
    options.chosen_project = project_options
    return options


def _chosen_project(words: Sequence[str]) -> argparse.Namespace:
    parser = _Parser(prog="fairway")
    for option in COMPOSE:
        parser.add_argument(*option.names, *option.also, **option.settings)
    parser.set_defaults(name=None)
    if (options := parser.parse_args(words)).name == "":
        _fail("the name of the app is empty")
    return options


def _split(arguments: Sequence[str]) -> tuple[list[str], list[str], list[str]]:
    """Splits the arguments into leading Fairway options, leading Compose options, and the rest."""
    global_options: list[str] = []
    compose_options: list[str] = []
    index = 0
    while index < len(arguments) and arguments[index].startswith("-"):
        name, equals, value = arguments[index].partition("=")
        if name in _GLOBAL_OPTIONS:
            if not equals:
                index += 1
                if index == len(arguments):
                    _fail(f"{name} needs a value")
                value = arguments[index]
            global_options += [_GLOBAL_OPTIONS[name], value]
        elif name in _COMPOSE_OPTIONS:
            compose_options += arguments[index : index + (1 if equals else 2)]
            index += 0 if equals else 1
        elif name in ("-v", "--version"):
            return global_options, [], ["version"]
        elif name in ("-h", "--help"):
            return global_options, [], ["--help"]
        else:
            rest = arguments[index + 1 :]
            hint = foreign_commands.global_hint(name, rest) or "options follow the command"
            _fail(f"there is no option {name} before a command: {hint}")
        index += 1
    words = [*arguments[index:]]
    if len(words) > 1 and words[0] == "compose" and words[1].partition("=")[0] in _COMPOSE_OPTIONS:
        return _split([*arguments[:index], *words[1:]])
    return global_options, compose_options, words


def _bare_family_command(words: Sequence[str]) -> str:
    """Returns the command if its subcommands are optional and none was given, as in `fairway audit`; otherwise ""."""
    first, second = (*words, "", "")[:2]
    paths = catalogue.PATHS
    return first if first in paths and first in catalogue.FAMILIES and f"{first} {second}" not in paths else ""


def _fail(message: str, command: str = "fairway") -> NoReturn:
    print(f"fairway: {message}\nSee '{command} --help'.", file=sys.stderr)
    sys.exit(EXIT_USAGE)


def _reject_unknown(options: argparse.Namespace, unknown_words: Sequence[str]) -> NoReturn:
    """Exits with a usage error for an unknown option or a surplus argument."""
    parser: argparse.ArgumentParser = options.parser
    command = parser.prog.removeprefix("fairway ")
    unknown_option = next((word for word in unknown_words if word.startswith("-") and word != "-"), "")
    if not unknown_option:
        hint = "; name a release with --to" * (command == "rollback")
        _fail(f"{command} does not take {' '.join(unknown_words)!r}{hint}", parser.prog)
    name = unknown_option.partition("=")[0]
    hint = foreign_commands.option_hint(command, name)
    if not hint:
        entries = [entry for entry in catalogue.COMMANDS if entry.path == command]
        option_names = [word for entry in entries for option in options_of(entry) for word in _visible_names(option)]
        suggestion = _closest_match(name, option_names)
        hint = f"did you mean {suggestion}?" if suggestion else ""
    _fail(f"{command} has no option {name}" + (f": {hint}" if hint else ""), parser.prog)


def _visible_names(option: Option) -> Sequence[str]:
    return () if option.hidden else [name for name in option.names if name.startswith("--")]


def _closest_match(name: str, candidates: Sequence[str]) -> str:
    import difflib  # imported late to keep --help fast

    return next(iter(difflib.get_close_matches(name, candidates, n=1, cutoff=0.7)), "")


@functools.cache
def build(words: frozenset[str], alone: str = "") -> argparse.ArgumentParser:
    """Builds a parser for the commands whose first word is in `words`.

    Other commands are registered by name only, which is much faster. `alone` is a command that has subcommands but was
    typed without one.
    """
    formatter_class: Any = argparse.RawDescriptionHelpFormatter
    parser = _Parser(prog="fairway", allow_abbrev=False)
    _add_connection_options(parser, None)
    parser.set_defaults(parser=parser)
    subparsers = parser.add_subparsers(prog="fairway", metavar="COMMAND", help=argparse.SUPPRESS)
    families: dict[str, Any] = {"": subparsers}
    for command in catalogue.COMMANDS:
        first = command.path.partition(" ")[0]
        if first in words:
            stands_alone = first in catalogue.FAMILIES and command.path == first
            if stands_alone != (first == alone):
                continue
            family, _, word = command.path.rpartition(" ")
            _add_command(_family(families, family), word, command, formatter_class)
        else:  # not typed, so its name is only needed for "did you mean" suggestions
            subparsers.choices[first] = parser
    return parser


def _family(families: dict[str, Any], family: str) -> Any:
    """Returns the subparsers of a command family, creating them if needed. Families nest, as in "host token"."""
    if family not in families:
        parent, _, word = family.rpartition(" ")
        description = catalogue.family_help(family)
        group = _family(families, parent).add_parser(
            word, description=description, help=catalogue.FAMILIES[family], allow_abbrev=False
        )
        group.set_defaults(parser=group)
        families[family] = group.add_subparsers(metavar="COMMAND", title="commands")
    return families[family]


def _add_command(subparsers: Any, word: str, command: Command, formatter_class: Any) -> None:
    examples = "\n".join(f"  {line}" for line in command.examples)
    parser = subparsers.add_parser(
        word,
        **({} if command.replaced_by else {"help": command.help}),
        description=command.help,
        epilog=f"examples:\n{examples}",
        formatter_class=formatter_class,
        allow_abbrev=False,
    )
    for option in options_of(command):
        action = parser.add_argument(*option.names, **option.settings)
        if option.also:  # aliases that the help does not show
            alias_settings = {
                "dest": action.dest,
                "help": argparse.SUPPRESS,
                "default": argparse.SUPPRESS,
                "required": False,
            }
            parser.add_argument(*option.also, **{**option.settings, **alias_settings})
    _add_connection_options(parser, argparse.SUPPRESS)
    parser.set_defaults(run=command.run, parser=parser, command_words=command.path.split())


def _add_connection_options(parser: argparse.ArgumentParser, default: Any) -> None:
    # Subcommands pass SUPPRESS as the default, so that they do not overwrite a value given before the command.
    group = parser.add_argument_group("connection")
    group.add_argument(
        "--context",
        metavar="NAME",
        default=default,
        help="context to use (see 'fairway context ls'), or ssh://USER@HOST",
    )
    group.add_argument("--socket", metavar="PATH", default=default, help="Unix socket of fairwayd")
    group.add_argument(
        "--tenant", action=OneName, metavar="NAME", default=default, help="tenant to work in (see 'fairway tenant ls')"
    )
