"""Declares the commands for pairing regions, which are independent clusters that are linked.

A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

from cli.catalogue.auth import ADDRESS, ROLES
from cli.catalogue.command import OUTPUT, QUIET, Command, flag, option, repeatable

_REGIONS = "cli.commands.regions:"
_NAME = option("name", metavar="REGION", help="name of the other region")
_PAIRING_OPTIONS = (
    option("--name", metavar="REGION", default="", help="name of this region (default: the cluster's name)"),
    option(
        "--role",
        choices=["none", *ROLES],
        help="the most that the other region's people may do here; with --tenant, only there "
        "(default: none in a strict cluster, else viewer, which includes logs)",
    ),
    ADDRESS,
)

REGIONS: tuple[Command, ...] = (
    Command(
        "region invite",
        f"{_REGIONS}invite",
        "Invite another cluster to pair with this one. Prints a command that works once, in that cluster.",
        ("fairway region invite --name eu", "fairway region invite --role deployer --tenant shop --valid 1h -q"),
        (
            *_PAIRING_OPTIONS,
            option("--valid", metavar="DURATION", help="how long the token can be used (default 1d, at most 30d)"),
            flag("-q", "--quiet", help="print only the token"),
            OUTPUT,
        ),
    ),
    Command(
        "region join",
        f"{_REGIONS}join",
        "Pair this cluster with the one that made a token. Both remain clusters of their own.",
        ("fairway region join fairway-region-... --name us", "fairway region join - --role none < token.txt"),
        (
            option("token", metavar="TOKEN", nargs="+", help="the token, or - for standard input"),
            *_PAIRING_OPTIONS,
            OUTPUT,
        ),
    ),
    Command(
        "region ls",
        f"{_REGIONS}ls",
        "List this region and its peers, and whether they answer.",
        ("fairway region ls", "fairway region ls -o json"),
        (QUIET, OUTPUT),
        method="ListRegions",
    ),
    Command(
        "region show",
        f"{_REGIONS}show",
        "Show what another region last said of itself, and what it may do here.",
        ("fairway region show us",),
        (_NAME, OUTPUT),
        method="ListRegions",
    ),
    Command(
        "region update",
        f"{_REGIONS}update",
        "Set the addresses at which another region is tried, besides those that it reports. Without any, clear them.",
        ("fairway region update us --address us.example.com", "fairway region update us"),
        (_NAME, repeatable("--address", metavar="HOST[:API_PORT[:JOIN_PORT]]", help="may be repeated"), OUTPUT),
    ),
    Command(
        "region rm",
        f"{_REGIONS}remove",
        "End the pairing with another region, also if it does not answer. Nothing from it is accepted any more.",
        ("fairway region rm us",),
        (_NAME, OUTPUT),
    ),
)
