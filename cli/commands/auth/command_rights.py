"""Maps each command to the API method that decides who may run it, for `auth can-i`."""

from __future__ import annotations

from collections.abc import Sequence

from cli.catalogue import aliases
from cli.catalogue.families import COMMANDS, PATHS
from cli.suggestions import close_matches
from connection.failure import EXIT_USAGE, CommandFailed
from proto.rules.roles import SHARED_KINDS, Verb

# The API method (or the right "admin") for commands that declare no `method` in the command catalogue. A subcommand
# that is not listed uses the entry of its parent command.
_COMMANDS_BY_METHOD = {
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
# Methods whose objects belong to no app. Each maps to the object's kind, or to "" if the command's first word is the
# kind. In the API, a "file" is a secret or config, and a "part" is a volume or network outside any app.
_TENANT_WIDE_METHODS = {
    "CreateFile": "",
    "CreatePart": "",
    "UpdateRegistry": "",
    "ApplyPolicies": "policy",
    "TestWebhooks": "webhook",
}
_COMMANDS_NAMED_AFTER_KINDS = ("secret", "config", "volume", "network")
_COMMANDS_WITHOUT_NETWORK = {f"network {word}" for word in ("address", "encryption", "grow", "policy", "trace")}
_LOCAL_COMMANDS = ("host check", "cluster restore", "raft recover")  # these need root on the host rather than a grant
ACTIONS = {
    **{command.strip(): method for method, commands in _COMMANDS_BY_METHOD.items() for command in commands.split(",")},
    **{command.path: command.method for command in COMMANDS if command.method},
    **{verb.value: verb.value for verb in Verb},
}


def action_of(arguments: Sequence[str]) -> tuple[str, str]:
    """Parses the arguments of `can-i` into the action and object of a CheckAccessRequest."""
    typed_words = " ".join(arguments).split()
    words = aliases.resolve(typed_words)
    # `config` is an alias of `render`, which needs no right; assume the `config` subcommands are meant.
    if words[:1] == ["render"]:
        words = typed_words
    paths = {*ACTIONS, *PATHS}
    path_length = max((count for count in range(1, len(words) + 1) if " ".join(words[:count]) in paths), default=0)
    actions = [ACTIONS[path] for count in range(path_length, 0, -1) if (path := " ".join(words[:count])) in ACTIONS]
    if not actions or " ".join(words[:path_length]) in _LOCAL_COMMANDS:
        suggestions = close_matches(" ".join(words[:1]), ACTIONS)
        hint = (
            f"did you mean {' or '.join(suggestions)}?"
            if suggestions
            else f"use {', '.join(verb.value for verb in Verb)}"
        )
        raise CommandFailed(
            "auth can-i", f"{' '.join(words)!r} is no right and no command that needs one; {hint}", EXIT_USAGE
        )
    if len(words) > path_length + 1:
        raise CommandFailed("auth can-i", "name at most one object", EXIT_USAGE)
    target = "".join(words[path_length:])
    has_kind = words[0] in _COMMANDS_NAMED_AFTER_KINDS and " ".join(words[:2]) not in _COMMANDS_WITHOUT_NETWORK
    if actions[0] in _TENANT_WIDE_METHODS or words[:2] == ["webhook", "create"] or (target and has_kind):
        target = f"{_TENANT_WIDE_METHODS.get(actions[0]) or words[0]}/{target}"
    elif actions[0] == "RunOnce" and (":" in target or "@" in target):  # `fairway run IMAGE` creates a temporary app
        target = f"image/{target}"
    return actions[0], target


def is_shared(target: str) -> bool:
    """Returns whether an object from `action_of` is of a kind that can exist outside any app."""
    kind, slash, _ = target.partition("/")
    return bool(slash) and kind in SHARED_KINDS
