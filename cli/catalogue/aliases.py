"""Maps former command names to current ones. The old names keep working, but help does not list them. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cli.catalogue.families import PATHS

# The first words of a command line, and what they stand for. An alias whose arguments differ is a command of its own,
# with `replaced_by`.
ALIASES: Mapping[str, str] = {
    "auth rotate-ca": "cluster rotate-ca",
    "auth rotate-key": "cluster rotate-key",
    "auth rotation": "cluster rotation",
    "backup cluster": "cluster backup",
    "backup create": "cluster export",
    "check": "host check",
    "config": "render",
    "context add": "context add-ssh",
    "context create": "context add-admin",
    "fault": "chaos fault",
    "net": "network",
    "node": "host",
    "recover": "raft recover",
    "restore": "cluster restore",
    "token": "host token",
}
# These work in every family that has the verb.
VERBS: Mapping[str, str] = {"inspect": "show", "list": "ls", "remove": "rm", "delete": "rm"}


def resolve(words: Sequence[str]) -> list[str]:
    """Returns a command line with the current name of its command."""
    found = _with_current_verb(words)
    if " ".join(found[:2]) in PATHS or found in (["config", "--help"], ["config", "-h"]):
        return found  # `config` is also a family
    for length in (2, 1):
        if name := ALIASES.get(" ".join(found[:length])):
            return _with_current_verb([*name.split(), *found[length:]])
    return found


def _with_current_verb(words: Sequence[str]) -> list[str]:
    for index, word in enumerate(words[1:3], 1):
        if word in VERBS and " ".join([*words[:index], VERBS[word]]) in PATHS:
            return [*words[:index], VERBS[word], *words[index + 1 :]]
    return [*words]
