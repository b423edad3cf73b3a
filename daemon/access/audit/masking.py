"""Truncates users' text for audit records, and masks what looks like a secret. Pure.

A mask covers one word at most, so that it cannot hide the commands around it.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

MASK = "***"
CUT = "…"
TEXT_BYTES_MAX = 256
COMMAND_BYTES_MAX = 2048
ARGUMENTS_MAX = 64

_NAME = r"(?:pass(?:word|wd|phrase)?|pwd|secret|token|credentials?|auth|[_-]key|apikey)"
_WORD = r"""(?:'[^'\n]{0,128}'|"(?![^"]*\$\()[^"\n`]{0,128}"|(?!\S*\$\()[^\s;|&'"`]+)"""
_OPTION = rf"(?<![\w-])--?[\w-]{{0,32}}{_NAME}"
_SECRETS = tuple(
    re.compile(pattern)
    for pattern in (  # the first group of each pattern is kept, and the rest of the match is masked
        rf"(?i)(\b(?:bearer|authorization:\s*(?:basic|token))\s+){_WORD}",
        rf"""(?i)((?!authorization:){_NAME}[\w-]{{0,32}}["']?(?:=|:\s*)){_WORD}""",
        rf"(?i)({_OPTION}\s+){_WORD}",
        rf"((?<![\w-])[A-Z][A-Z0-9_]{{0,63}}=){_WORD}",  # an environment variable
        rf"(?i)(\b(?:identified\s+by|password)\s+)(?=['\"]){_WORD}",
        r"""(\s(?:-u|--user)[\s=][^\s:]{1,64}:)[^\s;|&'"`]+""",
        r"(://[^\s/:@]*:)[^\s/]+(?=@)",
        rf"(\b(?:mysql|mariadb)[\w-]*\s(?:[^;|&\n]{{0,200}}?\s)?-p){_WORD}",
        r"(?<![\w+=-])(?<!sha256:)()(?=[\w+=-]*[A-Z])(?=[\w+=-]*[0-9])[\w+=-]{40,}",  # a random key
        r"(?<![\w+=-])(?<!sha256:)()[\w+=-]{64,}",
    )
)
_SECRET_OPTION = re.compile(f"(?i){_OPTION}")
_SECRET_ASSIGNMENT = re.compile(rf"(?i:[\w-]{{0,32}}{_NAME}[\w-]{{0,32}})=|[A-Z][A-Z0-9_]{{0,63}}=")
_SHELL_SYNTAX = re.compile(r"[\s;|&`]")
# Programs that take a password after a short option.
_PASSWORD_OPTIONS = {"redis-cli": "-a", "valkey-cli": "-a", "mongo": "-p", "mongosh": "-p", "sshpass": "-p"}


def safe_text(text: str, bytes_max: int = TEXT_BYTES_MAX) -> str:
    masked_text = text[: 2 * bytes_max]
    for secret in _SECRETS:
        masked_text = secret.sub(rf"\1{MASK}", masked_text)
    encoded = masked_text.encode(errors="replace")
    is_whole = len(text) <= 2 * bytes_max and len(encoded) <= bytes_max
    return encoded[:bytes_max].decode(errors="ignore") + ("" if is_whole else CUT)


def safe_command(command: Sequence[str]) -> list[str]:
    program = command[0].rpartition("/")[2] if command else ""
    masked_arguments: list[str] = []
    remaining_bytes = COMMAND_BYTES_MAX
    previous_argument = ""
    for argument in command:
        if remaining_bytes <= 0 or len(masked_arguments) >= ARGUMENTS_MAX:
            return [*masked_arguments, CUT]
        if _SECRET_OPTION.fullmatch(previous_argument) or previous_argument == _PASSWORD_OPTIONS.get(program):
            masked_arguments.append(MASK)
        elif previous_argument in ("-u", "--user") and ":" in argument:
            masked_arguments.append(f"{safe_text(argument.partition(':')[0])}:{MASK}")
        elif program.startswith(("mysql", "mariadb")) and argument.startswith("-p") and argument != "-p":
            masked_arguments.append(f"-p{MASK}")
        elif (name := _SECRET_ASSIGNMENT.match(argument)) and not _is_script(previous_argument, argument):
            masked_arguments.append(name[0] + MASK)
        else:
            masked_arguments.append(safe_text(argument, remaining_bytes))
        remaining_bytes -= max(len(masked_arguments[-1].encode()), len(argument) // 16)  # masking costs time too
        previous_argument = argument
    return masked_arguments


def _is_script(previous_argument: str, argument: str) -> bool:
    """Returns whether the argument is a shell script, as after `sh -c` or `bash -lc`."""
    return (
        previous_argument.startswith("-")
        and previous_argument.endswith("c")
        and _SHELL_SYNTAX.search(argument) is not None
    )
