"""Keeps secrets out of a generated Compose file by replacing them with ${VARIABLES}."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from cli.migration.app import App, escaped

_SECRET = re.compile(
    r"passw|passphrase|secret|token|credential|api_?key|private_?key|access_?key|_key$|_pass$|^pass$", re.I
)
_PLAIN = re.compile(r"_file$|_path$|_url$|_host$|_user(name)?$", re.I)  # names whose values are not secret themselves
_IN_URL = re.compile(r"://[^/\s:@]*:[^/\s@]+@")
_WORD = re.compile(r"[\w./:@=,+%-]+")  # needs no quoting in a shell
_OPTION = re.compile(r"(--?[A-Za-z][\w.-]*)(=(.*))?", re.S)


def sounds_secret(name: str, value: str) -> bool:
    """Returns whether the name suggests a secret, or the value is a URL with a password."""
    return bool(value) and (
        bool(_IN_URL.search(value)) or (bool(_SECRET.search(name)) and not _PLAIN.search(name) and len(value) > 1)
    )


def environment(app: App, service: str, entries: Iterable[str]) -> dict[str, str | None]:
    """Returns a service's `environment`, with likely secrets replaced by variables."""
    found: dict[str, str | None] = {}
    for entry in sorted(entries):
        name, equals, value = entry.partition("=")
        found[name] = None if not equals else escaped(value)
        if equals and sounds_secret(name, value):
            found[name] = _variable(app, service, name, value)
    return found


def arguments(app: App, service: str, given: Sequence[str] | None) -> str | list[str] | None:
    """Returns a command with likely secrets replaced by variables, as one string if it needs no quoting."""
    found = _arguments(app, service, given or ())
    if found and all(_WORD.fullmatch(argument) for argument in found):
        return " ".join(found)
    return found


def option_list(app: App, prefix: str, given: str) -> str:
    """Replaces likely secrets by variables in mount(8) options, such as "addr=10.0.0.1,password=x"."""
    found = []
    for option in given.split(","):
        name, equals, value = option.partition("=")
        secret = equals and sounds_secret(name, value)
        found.append(f"{name}={_variable(app, prefix, f'{prefix}_{name}', value)}" if secret else escaped(option))
    return ",".join(found)


def _arguments(app: App, service: str, given: Sequence[str]) -> list[str]:
    found: list[str] = []
    secret_next = ""
    for argument in given:
        option = _OPTION.fullmatch(argument)
        if secret_next:
            found.append(_variable(app, service, secret_next, argument))
            secret_next = ""
            continue
        if option and option[2] and sounds_secret(option[1].lstrip("-").replace("-", "_"), option[3]):
            found.append(f"{escaped(option[1])}={_variable(app, service, option[1], option[3])}")
            continue
        if option and not option[2] and _asks_secret(option[1]):
            secret_next = option[1]
        found.append(_variable(app, service, "url", argument) if _IN_URL.search(argument) else escaped(argument))
    return found


def _asks_secret(option: str) -> bool:
    name = option.lstrip("-").replace("-", "_")
    return len(option) > 2 and name.endswith(("pass", "password", "secret", "token")) and not _PLAIN.search(name)


def _variable(app: App, service: str, name: str, value: str) -> str:
    """Stores a secret in `app.variables` and returns a reference to it.

    A variable with the same name and value is reused. If the values differ, the name gets the service as a prefix, and
    then a number.
    """
    wanted = re.sub(r"\W", "_", name.strip("-")).upper()
    for candidate in (wanted, f"{re.sub(r'[^A-Za-z0-9]', '_', service).upper()}_{wanted}"):
        if app.variables.setdefault(candidate, value) == value:
            return f"${{{candidate}:?}}"
    number = 2
    while app.variables.setdefault(f"{candidate}_{number}", value) != value:
        number += 1
    return f"${{{candidate}_{number}:?}}"


def dotenv(variables: dict[str, str]) -> str:
    """Formats the variables as a `.env` file."""
    return "".join(f"{name}={_quoted(value)}\n" for name, value in sorted(variables.items()))


def _quoted(value: str) -> str:
    if re.fullmatch(r"[\w./:@%+,=-]*", value):
        return value
    if "'" not in value and "\\" not in value:
        return f"'{value}'"
    text = value.replace("\\", "\\\\").replace('"', '\\"').replace("$", "\\$").replace("\n", "\\n")
    return f'"{text}"'
