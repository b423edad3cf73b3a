"""Resolves a process's user and groups against the image's /etc/passwd and /etc/group. Does no I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from dataclasses import dataclass

from runtime.errors import InvalidRequest

ID_MAX = 2**31 - 1


@dataclass(frozen=True)
class ProcessUser:
    uid: int
    gid: int
    additional_gids: tuple[int, ...] = ()
    home: str = "/"


def resolve(text: str, passwd: str, group: str) -> ProcessUser:
    """Resolves "name", "uid", "name:group" or "uid:gid". An empty user means root.

    `passwd` and `group` are the files' contents, or "" if missing. Names must be listed there; numbers need not be. An
    explicit group replaces the user's primary and supplementary groups. Raises InvalidRequest.
    """
    user_text, _, group_text = text.partition(":")
    user_text = user_text or "0"
    rows = [row for row in _rows(passwd, 6) if row[2].isdigit() and row[3].isdigit()]
    users = [(row[0], int(row[2]), int(row[3]), row[5]) for row in rows]
    groups = [(row[0], int(row[2]), row[3].split(",")) for row in _rows(group, 4) if row[2].isdigit()]
    entry = next((user for user in users if user[0] == user_text), None)
    if entry is None and user_text.isdigit():
        entry = next((user for user in users if user[1] == int(user_text)), None)
        uid = _check_id(int(user_text), text)
    elif entry is None:
        raise InvalidRequest(f"user {text!r}: the image's /etc/passwd has no user {user_text!r}")
    else:
        uid = entry[1]
    home = (entry[3] or "/") if entry else "/"
    if group_text:
        explicit_gid = next((row[1] for row in groups if row[0] == group_text), None)
        if explicit_gid is None:
            if not group_text.isdigit():
                raise InvalidRequest(f"user {text!r}: the image's /etc/group has no group {group_text!r}")
            explicit_gid = _check_id(int(group_text), text)
        return ProcessUser(uid, explicit_gid, (explicit_gid,), home)
    gid = entry[2] if entry else 0
    supplementary = {row[1] for row in groups if entry is not None and entry[0] in row[2]}
    return ProcessUser(uid, gid, tuple(sorted({gid} | supplementary)), home)


def with_groups(user: ProcessUser, added_groups: Iterable[str], group: str) -> ProcessUser:
    """Adds supplementary groups, by number or by name in the image's /etc/group. Raises InvalidRequest."""
    gid_by_name = {row[0]: int(row[2]) for row in _rows(group, 4) if row[2].isdigit()}
    gids = set(user.additional_gids)
    for text in added_groups:
        if text not in gid_by_name and not text.isdigit():
            raise InvalidRequest(f"group_add {text!r}: the image's /etc/group has no such group")
        gids.add(gid_by_name[text] if text in gid_by_name else _check_id(int(text), text))
    return dataclasses.replace(user, additional_gids=tuple(sorted(gids)))


def _rows(content: str, fields_min: int) -> list[list[str]]:
    rows = [line.strip().split(":") for line in content.splitlines() if line and not line.startswith("#")]
    return [row for row in rows if len(row) >= fields_min]


def _check_id(number: int, text: str) -> int:
    if number > ID_MAX:
        raise InvalidRequest(f"user {text!r}: {number} is above {ID_MAX}")
    return number
