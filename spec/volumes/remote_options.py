"""Sorts a network volume's fstab-style options into flags, source and options for the file system client.

The kernel gets only what this module returns. A mount is therefore the same on every version of Linux, although
versions differ in how they read `source`, `sep` and `unc`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from proto.rules.container_rules import remote_option_problem

# Options of mount(8) that are flags of the system call, with their bits in <sys/mount.h>.
FLAGS = {
    "ro": 0x1,
    "nosuid": 0x2,
    "nodev": 0x4,
    "noexec": 0x8,
    "sync": 0x10,
    "dirsync": 0x80,
    "nosymfollow": 0x100,
    "noatime": 0x400,
    "nodiratime": 0x800,
    "relatime": 0x200000,
    "strictatime": 0x1000000,
    "lazytime": 0x2000000,
}
SHARE_OPTIONS = ("unc", "path", "target")  # SMB options that name a share; Linux ignores or refuses them
FOLDER_OPTION = "prefixpath"  # the SMB option that names a folder; Linux ignores or refuses it too
# Maps an option to the earlier flag that it clears.
_OPPOSITES = {
    "exec": "noexec",
    "async": "sync",
    "symfollow": "nosymfollow",
    "atime": "noatime",
    "diratime": "nodiratime",
    "norelatime": "relatime",
    "nostrictatime": "strictatime",
    "nolazytime": "lazytime",
}
# These options say when and by whom a line of fstab is mounted, or ask for the default. `suid` and `dev` are never
# allowed.
_DROPPED = frozenset(
    {"defaults", "rw", "suid", "dev", "auto", "noauto", "nofail", "_netdev", "bg", "fg"}
    | {"user", "nouser", "users", "nousers", "owner", "noowner", "group", "nogroup"}
    | {"mand", "nomand", "iversion", "noiversion", "silent", "loud"}
)
_DROPPED_PREFIXES = ("x-", "X-", "comment=", "retry=")
_ANY_CASE = frozenset(["source", "addr", "ip", "mountaddr", *SHARE_OPTIONS, FOLDER_OPTION])
_PASSWORDS = ("pass=", "password=")
_SECRET = re.compile("pass|secret|key", re.IGNORECASE)
_SEPARATOR = "sep="


@dataclass(frozen=True)
class RemoteOptions:
    source: str  # the last `source` option, or else the device
    flags: frozenset[str]  # keys of FLAGS
    client: tuple[str, ...]  # for the file system's client; only a password can contain a comma
    ignored: tuple[tuple[str, str], ...]  # names and values of SHARE_OPTIONS and FOLDER_OPTION


def read_options(device: str, options: Sequence[str]) -> RemoteOptions:
    """Parses mount options. `options` is the value of `o`, split at its commas."""
    source = device
    flags = set[str]()
    client: list[str] = []
    ignored: list[tuple[str, str]] = []
    for option in _split(options):
        name, equals, value = option.partition("=")
        name = name.lower() if name.lower() in _ANY_CASE else name
        if name == "source":
            source = value
        elif name in (*SHARE_OPTIONS, FOLDER_OPTION):
            ignored.append((name, value))
        elif option in FLAGS:
            flags.add(option)
        elif option in _OPPOSITES:
            flags.discard(_OPPOSITES[option])
        elif option not in _DROPPED and not option.startswith(_DROPPED_PREFIXES):
            client.append(name + equals + value)
    return RemoteOptions(source, frozenset(flags), tuple(client), tuple(ignored))


def text_problem(options: Sequence[str]) -> str:
    """Returns the first problem with the options' characters or lengths, or "".

    Options are split by `sep` first, so that the message never quotes what follows a comma within a password.
    """
    if not any(map(remote_option_problem, options)):
        return ""
    problems = (remote_option_problem(option.replace(",", ".")) for option in _split(options))
    return next(filter(None, problems), "an option is empty or too long")


def shown_options(options: Sequence[str]) -> list[str]:
    """Returns the options with passwords and keys masked, for output, events and errors."""
    pairs = (option.partition("=") for option in _split(options))
    return [name + equals + ("***" if _SECRET.search(name) and value else value) for name, equals, value in pairs]


def with_option(options: Sequence[str], option: str) -> list[str]:
    """Returns `options` with one more appended, using the separator in effect."""
    return f"{','.join(options)}{_separator(options)[1]}{option}".split(",")


def _separator(options: Sequence[str]) -> tuple[int, str]:
    """Returns the index and character of the `sep` option, or the list's length and a comma if there is none."""
    for index, option in enumerate(options):
        if option.startswith(_SEPARATOR):
            return index, option.removeprefix(_SEPARATOR)[:1] or ","
    return len(options), ","


def _split(options: Sequence[str]) -> Iterator[str]:
    """Yields the individual options. After `sep=;`, a semicolon also ends an option, and only it ends a password."""
    index, separator = _separator(options)
    yield from filter(None, options[:index])
    for part in ",".join(options[index:])[len(_SEPARATOR) + 1 :].split(separator):
        rest = part
        while rest:
            option, _, rest = (rest, "", "") if rest.startswith(_PASSWORDS) else rest.partition(",")
            if option:
                yield option
