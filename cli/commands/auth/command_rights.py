"""Maps each command to the API method that decides who may run it, for `auth can-i`."""

from __future__ import annotations

from collections.abc import Sequence

from cli.catalogue import aliases
from cli.catalogue.families import COMMANDS, PATHS
from cli.failure import EXIT_USAGE, CommandFailed
from cli.suggestions import close_matches
from proto.rules.roles import SHARED_KINDS, Verb

# Methods for command families and generated commands. A command without its own `method` uses its family's.
_COMMANDS_OF = {
    "ListApps": "secret ls, secret show, config ls, config show, webhook ls, webhook show, chaos fault ls, "
    "chaos fault show",
    "GetCluster": "issuer ls, issuer show",
    "ReadSpace": "maintenance ls, maintenance show, maintenance schedule ls, signer ls, signer show, "
    "network address ls, network address show",
    "SteerRollout": "rollback, service",
    "UpdateRegistry": "registry",
    "CreateFile": "secret, config",
    "ChangeVolume": "volume",
    "CreatePart": "network",
    "ApplyPolicies": "network policy",
    "CreateObject": "webhook, chaos fault",
    "RunChaos": "chaos",
    "admin": "host, host token, cluster, quota, allow, tenant, network encryption, maintenance, raft, "
    "backup, signer, issuer, auth, network address, region",
}
# Methods whose objects belong to no app, with the object's kind where that is not the command's first word.
_OF_TENANTS = {
    "CreateFile": "",
    "CreatePart": "",
    "UpdateRegistry": "",
    "ApplyPolicies": "policy",
    "TestWebhooks": "webhook",
}
_WITH_KIND = ("secret", "config", "volume", "network")
_NOT_OF_A_NETWORK = {f"network {word}" for word in ("address", "encryption", "grow", "policy", "trace")}
_LOCAL = ("host check", "cluster restore", "raft recover")  # these need root on the host rather than a grant
ACTIONS = {
    **{command.strip(): method for method, commands in _COMMANDS_OF.items() for command in commands.split(",")},
    **{command.path: command.method for command in COMMANDS if command.method},
    **{verb.value: verb.value for verb in Verb},
}


def action_of(given: Sequence[str]) -> tuple[str, str]:
    """Parses the arguments of `can-i` into the action and object of a CheckAccessRequest."""
    typed = " ".join(given).split()
    words = aliases.resolve(typed)
    if words[:1] == ["render"]:  # it needs no right, so `config` means the family here
        words = typed
    paths = {*ACTIONS, *PATHS}
    length = max((count for count in range(1, len(words) + 1) if " ".join(words[:count]) in paths), default=0)
    known = [ACTIONS[path] for count in range(length, 0, -1) if (path := " ".join(words[:count])) in ACTIONS]
    if not known or " ".join(words[:length]) in _LOCAL:
        near = close_matches(" ".join(words[:1]), ACTIONS)
        hint = f"did you mean {' or '.join(near)}?" if near else f"use {', '.join(verb.value for verb in Verb)}"
        raise CommandFailed(
            "auth can-i", f"{' '.join(words)!r} is no right and no command that needs one; {hint}", EXIT_USAGE
        )
    if len(words) > length + 1:
        raise CommandFailed("auth can-i", "name at most one object", EXIT_USAGE)
    named = "".join(words[length:])
    has_kind = words[0] in _WITH_KIND and " ".join(words[:2]) not in _NOT_OF_A_NETWORK
    if known[0] in _OF_TENANTS or words[:2] == ["webhook", "create"] or (named and has_kind):
        named = f"{_OF_TENANTS.get(known[0]) or words[0]}/{named}"
    elif known[0] == "RunOnce" and (":" in named or "@" in named):  # an image runs as an app of its own
        named = f"image/{named}"
    return known[0], named


def is_shared(named: str) -> bool:
    """Returns whether an object from `action_of` is of a kind that can exist outside any app."""
    kind, slash, _ = named.partition("/")
    return bool(slash) and kind in SHARED_KINDS
