"""The commands about what apps keep: volumes and networks."""

from __future__ import annotations

from cli.catalogue.command import OUTPUT, QUIET, Command, flag, option, repeated

_APP = option("app", metavar="APP", nargs="?", default="", help="limit to this app")
_NAMES = option("names", metavar="NAME", nargs="+")
_LABEL = repeated("--label", metavar="NAME=VALUE", help="set a label; may be repeated")

STORED: tuple[Command, ...] = (
    Command(
        "volume ls",
        "cli.commands.stored:ls_volumes",
        "List volumes. For their sizes, run 'fairway df -v'.",
        ("fairway volume ls", "fairway volume ls shop"),
        (_APP, QUIET, OUTPUT),
    ),
    Command(
        "volume inspect",
        "cli.commands.stored:inspect_volumes",
        "Show the details of volumes.",
        ("fairway volume inspect shop/data", "fairway volume inspect shop/data -o json"),
        (option("names", metavar="VOLUME|APP/VOLUME", nargs="+"), OUTPUT),
    ),
    Command(
        "network ls",
        "cli.commands.stored:ls_networks",
        "List networks.",
        ("fairway network ls", "fairway network ls shop"),
        (_APP, QUIET, OUTPUT),
    ),
    Command(
        "network inspect",
        "cli.commands.stored:inspect_networks",
        "Show the details of networks.",
        ("fairway network inspect shop/default",),
        (option("names", metavar="NETWORK|APP/NETWORK", nargs="+"), OUTPUT),
    ),
    Command(
        "volume create",
        "cli.commands.standalone:create",
        "Create a volume outside any app. Compose files refer to it with 'external: true'.",
        ("fairway volume create photos",),
        (_NAMES, _LABEL),
    ),
    Command(
        "volume rm",
        "cli.commands.standalone:remove",
        "Remove a volume created with 'fairway volume create', and its data.",
        ("fairway volume rm photos",),
        (_NAMES,),
    ),
    Command(
        "network create",
        "cli.commands.standalone:create",
        "Create a network outside any app. Compose files refer to it with 'external: true'.",
        ("fairway network create proxy",),
        (_NAMES, flag("--internal", help="restrict external access"), _LABEL),
    ),
    Command(
        "network rm",
        "cli.commands.standalone:remove",
        "Remove a network created with 'fairway network create'.",
        ("fairway network rm proxy",),
        (_NAMES,),
    ),
)
