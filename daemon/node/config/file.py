"""Parses fairwayd.toml strictly into the classes of sections.py, and reports errors with their line."""

from __future__ import annotations

import dataclasses
import difflib
import re
import tomllib
import typing
from pathlib import Path
from typing import Any

from daemon.node.config.checks import CHECK
from daemon.node.config.sections import DEFAULT_PATH, Config, ConfigError
from spec.encodings import NotText, read_text

FILE_BYTES_MAX = 1 << 20

_TABLES: dict[str, type[Any]] = typing.get_type_hints(Config)
_TYPE_NAMES = {str: "text in quotes", int: "a whole number", bool: "true or false", Path: "a path in quotes"}


def load(path: Path | None = None) -> Config:
    """Reads `path`, or else the default file. Returns the defaults if the default file does not exist.

    Raises ConfigError if `path` is missing, or for invalid TOML, unknown tables or keys, and wrong types or ranges.
    """
    config_path = path if path is not None else DEFAULT_PATH
    try:
        text = read_text(config_path, FILE_BYTES_MAX)
    except FileNotFoundError:
        if path is None:
            return Config()
        raise ConfigError(
            f"{config_path}: there is no such file; write it, or start without --config for the defaults"
        ) from None
    except NotText as error:
        location = f"{config_path}:{error.line}" if error.line else f"{config_path}"
        raise ConfigError(f"{location}: {error}") from None
    except OSError as error:
        raise ConfigError(f"{config_path}: cannot be read: {error}") from error
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{config_path}: is not valid TOML: {error}") from error
    return _Reader(config_path, text).config(document)


class _Reader:
    def __init__(self, path: Path, text: str) -> None:
        self._path = path
        self._lines = text.splitlines()

    def config(self, document: dict[str, Any]) -> Config:
        tables: dict[str, Any] = {}
        for name, content in document.items():
            if name not in _TABLES:
                self._fail_unknown("", name, f"[{name}]" if isinstance(content, dict) else name, _TABLES)
            if not isinstance(content, dict):
                self._fail("", name, f"{name!r} must be a table: write [{name}] on a line of its own")
            tables[name] = self._table(name, _TABLES[name], content)
        host = tables.get("host", Config().host)
        if "volumes_folder" not in document.get("storage", {}):
            storage = tables.get("storage", Config().storage)
            tables["storage"] = dataclasses.replace(storage, volumes_folder=host.state_folder / "volumes")
        config = Config(**tables)
        if config.join.token_file != Config().join.token_file and not config.join.addresses:
            self._fail("join", "token_file", "token_file is of no use without addresses in [join]")
        self._check_consistency(config)
        return config

    def _table(self, table: str, kind: type[Any], content: dict[str, Any]) -> Any:
        hints = typing.get_type_hints(kind)
        fields = {field.name: field for field in dataclasses.fields(kind)}
        values: dict[str, Any] = {}
        for key, raw_value in content.items():
            if key not in fields:
                self._fail_unknown(table, key, f"{key!r} in [{table}]", fields)
            value = self._convert_value(table, key, hints[key], raw_value)
            error = fields[key].metadata[CHECK](value)
            if error is not None:
                self._fail(table, key, f"{key} in [{table}]: {error}")
            values[key] = value
        for key, field in fields.items():
            if field.default is dataclasses.MISSING and key not in values:
                self._fail(table, "", f"{key} is missing in [[{table}]]")
        return kind(**values)

    def _convert_value(self, table: str, key: str, kind: Any, raw_value: Any) -> Any:
        if kind is int and isinstance(raw_value, int) and not isinstance(raw_value, bool):
            return raw_value
        if (kind is str and isinstance(raw_value, str)) or (kind is bool and isinstance(raw_value, bool)):
            return raw_value
        if kind is Path and isinstance(raw_value, str):
            return Path(raw_value)
        is_list = typing.get_origin(kind) is tuple
        if is_list and (entry := typing.get_args(kind)[0]) is not str:
            if not isinstance(raw_value, list) or not all(isinstance(item, dict) for item in raw_value):
                self._fail(table, key, f"{key} in [{table}] must be tables: begin each with [[{table}.{key}]]")
            return tuple(self._table(f"{table}.{key}", entry, item) for item in raw_value)
        if is_list and isinstance(raw_value, list) and all(isinstance(item, str) for item in raw_value):
            return tuple(raw_value)
        expected = 'a list of texts, as in ["one", "two"]' if is_list else _TYPE_NAMES[kind]
        self._fail(table, key, f"{key} in [{table}] must be {expected}, not {raw_value!r}")
        raise AssertionError("not reached")

    def _check_consistency(self, config: Config) -> None:
        ports: dict[int, str] = {}
        for table, port in (("api", config.api.port), ("raft", config.raft.port), ("join", config.join.port)):
            if port in ports:
                self._fail(table, "port", f"port {port} is set for both [{ports[port]}] and [{table}]")
            ports[port] = table
        timing = config.timing
        if timing.host_down_ms < 2 * timing.heartbeat_ms:
            self._fail("timing", "host_down_ms", "host_down_ms must be at least twice heartbeat_ms")
        if timing.host_restart_ms < timing.host_down_ms:
            self._fail("timing", "host_restart_ms", "host_restart_ms must be at least host_down_ms")
        names = [zone.name for zone in timing.zones]
        if not all(names) or len(set(names)) < len(names):
            self._fail("timing.zones", "", "each [[timing.zones]] needs the name of another zone")
        for zone in timing.zones:
            # Hosts release their floating addresses after the general timeout, so a zone's must not be shorter.
            if zone.host_down_ms < timing.host_down_ms:
                self._fail("timing.zones", "", f"host_down_ms of zone {zone.name} must be at least that in [timing]")
        if timing.raft_election_ms_min < 4 * timing.raft_heartbeat_ms:
            self._fail("timing", "raft_election_ms_min", "raft_election_ms_min must be at least 4 raft_heartbeat_ms")
        if timing.raft_election_ms_max <= timing.raft_election_ms_min:
            self._fail(
                "timing",
                "raft_election_ms_max",
                "raft_election_ms_max must be larger than raft_election_ms_min: "
                "members that wait equally long elect nobody",
            )

        if config.garbage.high_percent <= config.garbage.low_percent:
            self._fail("garbage", "high_percent", "high_percent must be larger than low_percent")
        backup = config.backup
        if backup.folder and not backup.passphrase_file:
            self._fail(
                "backup",
                "folder",
                "backups hold the cluster key, sealed: set passphrase_file in [backup] to a file with a passphrase",
            )
        if backup.passphrase_file and not backup.folder:
            self._fail("backup", "passphrase_file", "passphrase_file is of no use without folder in [backup]")

    def _fail_unknown(self, table: str, key: str, key_text: str, valid_names: typing.Iterable[str]) -> typing.NoReturn:
        names = list(valid_names)
        suggestions = difflib.get_close_matches(key, names, 1)
        hint = f"did you mean {suggestions[0]!r}?" if suggestions else f"known are: {', '.join(names)}"
        self._fail(table, key, f"{key_text} is not known; {hint}")

    def _fail(self, table: str, key: str, message: str) -> typing.NoReturn:
        line = self._line_of(table, key)
        location = f"{self._path}:{line}" if line else f"{self._path}"
        raise ConfigError(f"{location}: {message}")

    def _line_of(self, table: str, key: str) -> int | None:
        """Returns the number of the line that sets `key` in `table`, else that of the table's header, else None.

        A simple scan is enough: the result only decorates messages about a document that has been parsed already.
        """
        current_table = ""
        header_line_number = None
        for number, line in enumerate(self._lines, 1):
            heading = re.match(r"\s*\[+\s*([^\]\s]+)\s*\]+", line)
            if heading:
                current_table = heading[1].strip("\"'")
                if current_table == (table or key):
                    header_line_number = header_line_number or number
                continue
            assignment = re.match(r"\s*([A-Za-z0-9_.\-\"']+)\s*=", line)
            if assignment is None:
                continue
            name = assignment[1].replace('"', "").replace("'", "")
            dotted_key = f"{current_table}.{name}" if current_table else name
            is_subkey = header_line_number is None and not table and dotted_key.startswith(f"{key}.")
            if is_subkey or dotted_key == (f"{table}.{key}" if table else key):
                return number
        return header_line_number
