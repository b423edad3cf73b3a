"""Declares the commands for volumes and networks.

A command's `method` is the API method or right that `fairway auth can-i` checks for it. A `form` names a table of
fields, each of which becomes a further option.
"""

from __future__ import annotations

from cli.catalogue.command import (
    ALL_TENANTS,
    NODE,
    OUTPUT,
    QUIET,
    TIMEOUT,
    YES,
    Command,
    flag,
    host_option,
    option,
    repeatable,
)
from cli.catalogue.data_backups import RESTORE_OPTIONS, SCHEDULE_OPTIONS

_APP = option("app", metavar="APP", nargs="?", default="", help="limit to this app")
_NAMES = option("names", metavar="NAME", nargs="+")
_VOLUME = option("volume", metavar="VOLUME|APP/VOLUME")
_SNAPSHOT = option("--snapshot", metavar="SNAPSHOT", default="", help="use this snapshot instead of the present state")
_LABEL = repeatable("--label", metavar="NAME=VALUE", help="set a label; may be repeated")

STORED: tuple[Command, ...] = (
    Command(
        "volume ls",
        "cli.commands.stored:ls_volumes",
        "List volumes. For the space they use, run 'fairway df -v'.",
        ("fairway volume ls", "fairway volume ls shop"),
        (_APP, ALL_TENANTS, QUIET, OUTPUT),
        method="ListApps",
    ),
    Command(
        "volume show",
        "cli.commands.stored:inspect_volumes",
        "Show the details of volumes.",
        ("fairway volume show shop/data", "fairway volume show shop/data -o json"),
        (option("names", metavar="VOLUME|APP/VOLUME", nargs="+"), OUTPUT),
        method="ListApps",
    ),
    Command(
        "network ls",
        "cli.commands.stored:ls_networks",
        "List networks.",
        ("fairway network ls", "fairway network ls shop"),
        (_APP, ALL_TENANTS, QUIET, OUTPUT),
        method="ListApps",
    ),
    Command(
        "network show",
        "cli.commands.stored:inspect_networks",
        "Show the details of networks.",
        ("fairway network show shop/default",),
        (option("names", metavar="NETWORK|APP/NETWORK", nargs="+"), OUTPUT),
        method="ListApps",
    ),
    Command(
        "volume create",
        "cli.commands.volumes.changes:create",
        "Create a volume outside any app. Compose files refer to it with 'external: true'.",
        ("fairway volume create photos", "fairway volume create photos --driver image --size 50g --copies 1"),
        (
            _NAMES,
            _LABEL,
            option("-d", "--driver", metavar="DRIVER", default="", help="local (default), image, memory, block or csi"),
            repeatable("--opt", metavar="NAME=VALUE", help="option of the driver; may be repeated"),
            host_option("create it now on this host"),
            option("--backup-to", dest="to", metavar="TARGET", default="", help="target for its backups"),
            *SCHEDULE_OPTIONS,
            TIMEOUT,
        ),
        form="spec.volumes.storage:STORAGE",
    ),
    Command(
        "volume rm",
        "cli.commands.volumes.changes:remove",
        "Move a volume that no service uses to the trash, with its snapshots.",
        ("fairway volume rm photos", "fairway volume rm shop/data.3"),
        (
            option("names", metavar="VOLUME|APP/VOLUME", nargs="+"),
            flag("--force", help="remove what a failover set aside, or forget a volume whose removal is stuck"),
            YES,
        ),
    ),
    Command(
        "volume grow",
        "cli.commands.volumes.changes:grow",
        "Raise the size limit of a volume.",
        ("fairway volume grow shop/data 40g",),
        (_VOLUME, option("size", metavar="SIZE", help="new size, such as 40g"), TIMEOUT, OUTPUT),
    ),
    Command(
        "volume snapshot",
        "cli.commands.volumes.changes:snapshot",
        "Take or remove a snapshot of a volume. 'fairway volume why' lists them.",
        ("fairway volume snapshot shop/data monday", "fairway volume snapshot --rm shop/data monday"),
        (
            _VOLUME,
            option("name", metavar="SNAPSHOT", nargs="?", default="", help="default: the time in UTC"),
            flag("--rm", help="move the snapshot to the trash"),
            TIMEOUT,
            OUTPUT,
        ),
    ),
    Command(
        "volume restore",
        "cli.commands.volumes.backups:restore",
        "Restore a volume from a backup, or to one of its snapshots. To replace all of its files, stop its services "
        "first.",
        (
            "fairway volume restore shop/data --from offsite --replace",
            "fairway volume restore shop/data --at 2d --as old-data",
            "fairway volume restore --all   # after a disaster",
            "fairway volume restore shop/data monday   # a snapshot",
        ),
        (*RESTORE_OPTIONS, OUTPUT),
    ),
    Command(
        "volume clone",
        "cli.commands.volumes.changes:clone",
        "Copy a volume to a new one outside any app.",
        ("fairway volume clone shop/data test-data",),
        (
            _VOLUME,
            option("name", metavar="NAME"),
            _SNAPSHOT,
            TIMEOUT,
            OUTPUT,
        ),
    ),
    Command(
        "volume export",
        "cli.commands.volumes.data:export_volume",
        "Write the files of a volume to a tar archive.",
        ("fairway volume export shop/data data.tar.gz --snapshot monday",),
        (
            _VOLUME,
            option("file", metavar="FILE", nargs="?", default="-", help="default: standard output"),
            _SNAPSHOT,
            flag("--live", help="export while tasks write; the archive may be inconsistent"),
        ),
    ),
    Command(
        "volume move",
        "cli.commands.volumes.changes:move",
        "Move a volume and its tasks to another host. Naming its present host cancels a move.",
        ("fairway volume move shop/data host-2",),
        (
            _VOLUME,
            NODE,
            flag(
                "--force",
                help="if its host fails: take over at once, and lose the newest changes. "
                "CSI: count it as detached from hosts that the driver does not find",
            ),
            TIMEOUT,
            OUTPUT,
        ),
    ),
    Command(
        "volume convert",
        "cli.commands.volumes.changes:convert",
        "Give a volume another driver, file system, pool or size, with its data. Its tasks stop meanwhile.",
        ("fairway volume convert shop/data --driver image --size 20g --copies 1",),
        (
            _VOLUME,
            option("-d", "--driver", metavar="DRIVER", default="image", help="image (default) or local"),
            TIMEOUT,
            OUTPUT,
        ),
        form="spec.volumes.storage:STORAGE",
    ),
    Command(
        "volume reset",
        "cli.commands.volumes.changes:reset",
        "Let a volume whose data are missing start empty. Nothing is deleted on any host.",
        ("fairway volume reset shop/data",),
        (_VOLUME, OUTPUT),
    ),
    Command(
        "volume adopt",
        "cli.commands.volumes.changes:adopt",
        "Give a volume the data of it that lie unused on a host. Its present data stay where they are.",
        ("fairway volume adopt shop/data host-2",),
        (_VOLUME, NODE, TIMEOUT, OUTPUT),
    ),
    Command(
        "volume why",
        "cli.commands.volumes.views:why",
        "Explain where a volume is, what it waits for, and which hosts could take it over.",
        ("fairway volume why shop/data",),
        (_VOLUME, OUTPUT),
        method="ListApps",
    ),
    Command(
        "volume pools",
        "cli.commands.volumes.views:pools",
        "List the disk pools of all hosts.",
        ("fairway volume pools",),
        (OUTPUT,),
        method="GetCluster",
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
