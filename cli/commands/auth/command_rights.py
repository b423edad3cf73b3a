"""Which method of the API decides whether somebody may run a command, for `auth can-i`."""

from __future__ import annotations

from collections.abc import Sequence

from cli.catalogue.families import COMMANDS
from cli.failure import EXIT_USAGE, CommandFailed
from cli.suggestions import meant
from proto.rules.roles import SHARED_KINDS, Verb

# The methods of families, and of commands that are generated. A family stands for its commands without a `method`.
_COMMANDS_OF = {
    "ListApps": "secret ls, secret inspect, config ls, config inspect, webhook ls, webhook inspect, fault "
    "ls, fault inspect",
    "GetCluster": "issuer ls, issuer inspect",
    "ReadSpace": "maintenance ls, maintenance show, maintenance schedule ls, signer ls, signer inspect, net "
    "address ls, net address inspect",
    "SteerRollout": "rollback, service",
    "UpdateRegistry": "registry",
    "CreateFile": "secret",
    "ChangeVolume": "volume",
    "CreatePart": "network",
    "ApplyPolicies": "net policy",
    "CreateObject": "webhook, fault",
    "RunChaos": "chaos",
    "admin": "node, token, quota, allow, tenant, net encryption, maintenance, raft, backup, signer, "
    "issuer, auth, net address, region",
}
# Methods whose objects belong to no app, and the word for them where the command does not begin with it.
_OF_TENANTS = {
    "CreateFile": "",
    "CreatePart": "",
    "UpdateRegistry": "",
    "ApplyPolicies": "policy",
    "TestWebhooks": "webhook",
}
_WITH_KIND = ("secret", "config", "volume", "network")
ACTIONS = {
    **{command.strip(): method for method, commands in _COMMANDS_OF.items() for command in commands.split(",")},
    **{command.path: command.method for command in COMMANDS if command.method},
    **{verb.value: verb.value for verb in Verb},
}


def action_of(given: Sequence[str]) -> tuple[str, str]:
    """(action, object) of CheckAccessRequest, from the words after `can-i`."""
    words = " ".join(given).split()
    paths = {*ACTIONS, *(command.path for command in COMMANDS)}
    length = max((count for count in range(1, len(words) + 1) if " ".join(words[:count]) in paths), default=0)
    known = [ACTIONS[path] for count in range(length, 0, -1) if (path := " ".join(words[:count])) in ACTIONS]
    if not known:
        near = meant(" ".join(words[:1]), ACTIONS)
        hint = f"did you mean {' or '.join(near)}?" if near else f"use {', '.join(verb.value for verb in Verb)}"
        raise CommandFailed(
            "auth can-i", f"{' '.join(words)!r} is no right and no command that needs one; {hint}", EXIT_USAGE
        )
    if len(words) > length + 1:
        raise CommandFailed("auth can-i", "name at most one object", EXIT_USAGE)
    named = "".join(words[length:])
    if known[0] in _OF_TENANTS or words[:2] == ["webhook", "create"] or (named and words[0] in _WITH_KIND):
        named = f"{_OF_TENANTS.get(known[0]) or words[0]}/{named}"
    elif known[0] == "RunOnce" and (":" in named or "@" in named):  # an image runs as an app of its own
        named = f"image/{named}"
    return known[0], named


def is_shared(named: str) -> bool:
    """Whether an object of `action_of` is of a kind that may belong to no app."""
    kind, slash, _ = named.partition("/")
    return bool(slash) and kind in SHARED_KINDS
