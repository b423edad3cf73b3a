"""Changes one setting in fairwayd.toml, and leaves the rest of the text as it is."""

from __future__ import annotations

import json
import re
import tomllib

from daemon.node.config.sections import ConfigError


def with_setting(text: str, table: str, key: str, value: str) -> str:
    """Returns the text with `key` set in `[table]`. Pure.

    Raises ConfigError if the text is invalid, or written in a way that an edit of one line cannot change.
    """
    line = f"{key} = {json.dumps(value, ensure_ascii=False)}"
    try:
        wanted = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"is not valid TOML: {error}") from error
    wanted[table] = {**wanted.get(table, {}), key: value}
    candidates = (
        re.sub(rf"(?m)^[ \t]*{key}[ \t]*=.*$", lambda _: line, text, count=1),
        re.sub(rf"(?m)^[ \t]*\[[ \t]*{table}[ \t]*\].*$", lambda header: f"{header[0]}\n{line}", text, count=1),
        f"{text}\n[{table}]\n{line}\n",
    )
    for candidate in candidates:
        try:
            if tomllib.loads(candidate) == wanted:
                return candidate
        except tomllib.TOMLDecodeError:
            continue
    raise ConfigError(f"cannot be edited; write [{table}] on a line of its own, with its keys below it")
