"""Declares the commands for the trash, which retains removed volume data for a while, and `volume rename`.

A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

from cli.catalogue.command import ALL_TENANTS, OUTPUT, QUIET, TIMEOUT, YES, Command, flag, option

_IDS = option("ids", metavar="ID", nargs="+", help="an entry; the part before the dash names all of one removal")
_SECRETS = option(
    "--secrets",
    choices=("restore", "keep"),
    help="what to do with generated secrets that have changed since (default: restore them, unless other data may "
    "need the present ones)",
)

TRASH: tuple[Command, ...] = (
    Command(
        "volume rename",
        "cli.commands.volumes.trash:rename",
        "Give an unused volume another name, or move all volumes and generated secrets of an app that is down.",
        (
            "fairway volume rename shop/db.1@var-lib-db shop/data --replace",
            "fairway volume rename --app wiki handbook",
        ),
        (
            option("old", metavar="VOLUME|APP/VOLUME"),
            option("new", metavar="NAME"),
            flag("--app", help="both names are those of apps"),
            flag("--replace", help="move data that have the new name to the trash, and restart their tasks"),
            _SECRETS,
            TIMEOUT,
            OUTPUT,
        ),
        method="RenameVolume",
    ),
    Command(
        "trash ls",
        "cli.commands.volumes.trash:ls",
        "List data that were removed or replaced, and can be restored.",
        ("fairway trash ls", "fairway trash ls shop"),
        (option("app", metavar="APP", nargs="?", default="", help="limit to this app"), ALL_TENANTS, QUIET, OUTPUT),
        method="ListTrash",
    ),
    Command(
        "trash restore",
        "cli.commands.volumes.trash:restore",
        "Put data back with their generated secrets. The volume's tasks restart, and its present data go to the trash.",
        ("fairway trash restore 3f9c21ab", "fairway trash restore 3f9c21ab-07d2e4 --into old-data"),
        (
            _IDS,
            option("--into", metavar="VOLUME|APP/VOLUME", default="", help="restore into this volume, new or existing"),
            option("--into-app", metavar="APP", default="", help="restore into this app's volumes of the same names"),
            _SECRETS,
            TIMEOUT,
            OUTPUT,
        ),
        method="RestoreTrash",
    ),
    Command(
        "trash rm",
        "cli.commands.volumes.trash:remove",
        "Delete entries of the trash for good.",
        ("fairway trash rm 3f9c21ab",),
        (_IDS, YES, OUTPUT),
        method="RemoveTrash",
    ),
)
