"""Declares the commands that replace the cluster's CA and key."""

from __future__ import annotations

from cli.catalogue.command import DETACH, OUTPUT, TIMEOUT, Command, flag, repeatable

_MODULE = "cli.commands.auth.rotation:"
_SHARED_OPTIONS = (
    repeatable("--skip", metavar="HOST", help="do not wait for this host, which catches up later; may be repeated"),
    DETACH,
    TIMEOUT,
    OUTPUT,
)

ROTATION: tuple[Command, ...] = (
    Command(
        "cluster rotate-ca",
        f"{_MODULE}rotate_ca",
        "Replace the CA of hosts and accounts without an outage.",
        ("fairway cluster rotate-ca", "fairway cluster rotate-ca --stolen"),
        (
            flag(
                "--stolen",
                help="a voter or a backup was stolen: also replace the cluster key and the CA of routes, "
                "revoke all join tokens, and end all other operators' contexts",
            ),
            *_SHARED_OPTIONS,
        ),
    ),
    Command(
        "cluster rotate-key",
        f"{_MODULE}rotate_key",
        "Replace the cluster key and encrypt all stored secrets again, without an outage.",
        ("fairway cluster rotate-key",),
        _SHARED_OPTIONS,
    ),
    Command(
        "cluster rotation",
        f"{_MODULE}status",
        "Show the latest rotation, what it waits for, and what a thief could have read.",
        ("fairway cluster rotation", "fairway cluster rotation -o json"),
        (OUTPUT,),
    ),
)
