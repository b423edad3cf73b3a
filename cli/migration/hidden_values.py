"""Keeps secrets out of a generated Compose file by replacing them with ${VARIABLES}."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from cli.migration.app import App, escaped

_SECRET = re.compile(
    r"passw|passphrase|secret|token|credential|api_?key|private_?key|access_?key|_key$|_pass$|^pass$", re.I
)
_NOT_SECRET = re.compile(
    r"_file$|_path$|_url$|_host$|_user(name)?$", re.I
)  # names whose values are not secret themselves
_PASSWORD_IN_URL = re.compile(r"://[^/\s:@]*:[^/\s@]+@")
_SHELL_SAFE = re.compile(r"[\w./:@=,+%-]+")  # needs no quoting in a shell
_OPTION = re.compile(r"(--?[A-Za-z][\w.-]*)(=(.*))?", re.S)


def sounds_secret(name: str, value: str) -> bool:
    """Returns whether the name suggests a secret, or the value is a URL with a password."""
    return bool(value) and (
        bool(_PASSWORD_IN_URL.search(value))
        or (bool(_SECRET.search(name)) and not _NOT_SECRET.search(name) and len(value) > 1)
    )


def environment(app: App, service: str, entries: Iterable[str]) -> dict[str, str | None]:
    """Returns a service's `environment`, with likely secrets replaced by variables."""
    variables: dict[str, str | None] = {}
    for entry in sorted(entries):
        name, equals, value = entry.partition("=")
        variables[name] = None if not equals else escaped(value)
        if equals and sounds_secret(name, value):
            variables[name] = _variable(app, service, name, value)
    return variables


def arguments(app: App, service: str, command: Sequence[str] | None) -> str | list[str] | None:
    """Returns a command with likely secrets replaced by variables, as one string if it needs no quoting."""
    safe_arguments = _arguments(app, service, command or ())
    if safe_arguments and all(_SHELL_SAFE.fullmatch(argument) for argument in safe_arguments):
        return " ".join(safe_arguments)
    return safe_arguments


def option_list(app: App, prefix: str, options: str) -> str:
    """Replaces likely secrets by variables in mount(8) options, such as "addr=10.0.0.1,password=x"."""
    safe_options = []
    for option in options.split(","):
        name, equals, value = option.partition("=")
        secret = equals and sounds_secret(name, value)
        safe_options.append(
            f"{name}={_variable(app, prefix, f'{prefix}_{name}', value)}" if secret else escaped(option)
        )
    return ",".join(safe_options)


def _arguments(app: App, service: str, command: Sequence[str]) -> list[str]:
    safe_arguments: list[str] = []
    secret_option = ""
    for argument in command:
        option = _OPTION.fullmatch(argument)
        if secret_option:
            safe_arguments.append(_variable(app, service, secret_option, argument))
            secret_option = ""
            continue
        if option and option[2] and sounds_secret(option[1].lstrip("-").replace("-", "_"), option[3]):
            safe_arguments.append(f"{escaped(option[1])}={_variable(app, service, option[1], option[3])}")
            continue
        if option and not option[2] and _takes_secret_value(option[1]):
            secret_option = option[1]
        safe_arguments.append(
            _variable(app, service, "url", argument) if _PASSWORD_IN_URL.search(argument) else escaped(argument)
        )
    return safe_arguments


def _takes_secret_value(option: str) -> bool:
    name = option.lstrip("-").replace("-", "_")
    return len(option) > 2 and name.endswith(("pass", "password", "secret", "token")) and not _NOT_SECRET.search(name)


def _variable(app: App, service: str, name: str, value: str) -> str:
    """Stores a secret in `app.variables` and returns a reference to it.

    A variable with the same name and value is reused. If the values differ, the name gets the service as a prefix, and
    then a number.
    """
    base_name = re.sub(r"\W", "_", name.strip("-")).upper()
    for candidate in (base_name, f"{re.sub(r'[^A-Za-z0-9]', '_', service).upper()}_{base_name}"):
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
