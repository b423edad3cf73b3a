"""Maps former command names to current ones. The old names keep working, but help does not list them. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cli.catalogue.families import PATHS

# Maps the first words of a command line to their replacement. A former command whose arguments differ is not listed
# here, but declared as a Command with `replaced_by`.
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
# Aliases of verbs. Each works in every group of subcommands, such as `volume`, that has the verb it stands for.
VERBS: Mapping[str, str] = {"inspect": "show", "list": "ls", "remove": "rm", "delete": "rm"}


def resolve(words: Sequence[str]) -> list[str]:
    """Returns the command line with any alias replaced by the command's current name."""
    arguments = _with_current_verb(words)
    if " ".join(arguments[:2]) in PATHS or arguments in (["config", "--help"], ["config", "-h"]):
        return arguments  # `config` is an alias, but also has subcommands of its own
    for length in (2, 1):
        if name := ALIASES.get(" ".join(arguments[:length])):
            return _with_current_verb([*name.split(), *arguments[length:]])
    return arguments


def _with_current_verb(words: Sequence[str]) -> list[str]:
    for index, word in enumerate(words[1:3], 1):
        if word in VERBS and " ".join([*words[:index], VERBS[word]]) in PATHS:
            return [*words[:index], VERBS[word], *words[index + 1 :]]
    return [*words]
