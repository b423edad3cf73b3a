"""Declares the commands for backups to restic repositories.

A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

import argparse

from cli.catalogue.command import DETACH, OUTPUT, QUIET, Command, flag, host_option, option, repeatable

_VOLUME = option("volume", metavar="VOLUME|APP/VOLUME")
_NAME = option("name", metavar="NAME")
_ACCEPT_OLDER = flag("--accept-older", help="let this backup count even if the cluster has gone back in time")
FROM = option("--from", dest="target", metavar="TARGET", default="", help="read only this backup target")
AT = option("--at", metavar="WHEN", default="", help='use the last backup up to a time or a duration ago, such as "2d"')
CLUSTER = option(
    "--cluster", metavar="NAME[/HISTORY]", default="", help="use the backups that this cluster made, by name or ID"
)
ACCESS_OPTIONS = (
    option(
        "--repository", metavar="REPOSITORY", default="", help="restic repository: a folder, s3:..., sftp:... and so on"
    ),
    option("--password-file", metavar="FILE", default="", help="file with its password, or - for standard input"),
    option("--env-file", metavar="FILE", default="", help="file with its credentials, such as AWS_ACCESS_KEY_ID=..."),
    option("--ca-file", metavar="FILE", default="", help="certificates to trust for its server"),
    option(
        "--ssh-key-file", metavar="FILE", default="", help="private key for sftp (default: that of root on each host)"
    ),
    option("--known-hosts-file", metavar="FILE", default="", help="host keys for sftp (default: as root on each host)"),
    repeatable(
        "--option", metavar="KEY=VALUE", help="extended option of restic, such as s3.region=...; may be repeated"
    ),
)
SCHEDULE_OPTIONS = (
    option("--schedule", metavar="CRON", default="", help='when to back it up, such as "0 3 * * *"'),
    option("--time-zone", metavar="ZONE", default="", help="time zone of the schedule (default UTC)"),
    option("--keep", metavar="RULES", default="", help="backups to keep, such as daily=7,weekly=4 (default: all)"),
)
RESTORE_OPTIONS = (
    option("volume", metavar="VOLUME|APP/VOLUME", nargs="?", default=""),
    option("snapshot", metavar="SNAPSHOT", nargs="?", default="", help="snapshot of the volume, instead of a backup"),
    flag("--all", help="restore every volume whose data are lost"),
    FROM,
    AT,
    option("--backup", metavar="ID", default="", help="use this backup of 'fairway backup ls'"),
    option("--as", dest="other", metavar="NAME", default="", help="restore into another volume, which may be new"),
    option("--path", metavar="PATH", default="", help="restore only this file or folder of the volume"),
    flag("--replace", help="overwrite the data that the volume has"),
    flag("--in-place", help="load a dump into the running service, over its data"),
    host_option("host for a volume that has none"),
    CLUSTER,
    DETACH,
    option("--timeout", metavar="DURATION", default="", help="stop waiting after this long (for a snapshot: 10m)"),
)

DATA_BACKUPS: tuple[Command, ...] = (
    Command(
        "backup target create",
        "cli.commands.backup_targets:create",
        "Add a restic repository as a target for backups, and create the repository if it does not exist.",
        (
            "fairway backup target create offsite --repository s3:s3.example.com/backups --password-file password "
            "--env-file keys.env",
            "fairway backup target create nas --repository /mnt/nas/fairway --password-file password",
        ),
        (
            _NAME,
            *ACCESS_OPTIONS,
            repeatable(
                "--for-tenant",
                metavar="TENANT",
                help="let this tenant use it, and of a new target no other; may be repeated",
            ),
            option(
                "--purge-hidden-after",
                metavar="DURATION",
                default="",
                help='delete the hidden versions that an S3 bucket keeps of removed files after this long, or "never"',
            ),
            flag("--replace", help="give an existing target these settings"),
            OUTPUT,
        ),
    ),
    Command(
        "backup target password",
        "cli.commands.backup_targets:change_password",
        "Change the password of a target's repository, and back up the cluster's state with the new one.",
        ("fairway backup target password offsite --password-file new-password",),
        (_NAME, option("--password-file", metavar="FILE", required=True, help="file with the new password, or -")),
    ),
    Command(
        "backup target ls",
        "cli.commands.backup_targets:ls",
        "List backup targets.",
        ("fairway backup target ls",),
        (QUIET, OUTPUT),
    ),
    Command(
        "backup target rm",
        "cli.commands.backup_targets:remove",
        "Remove a backup target. The repository and its backups stay.",
        ("fairway backup target rm nas",),
        (_NAME,),
    ),
    Command(
        "cluster backup",
        "cli.commands.backup_targets:back_up_cluster",
        "Back up the cluster's state and its loaded images to a target, now and on a schedule.",
        (
            "fairway cluster backup --to offsite",
            'fairway cluster backup --to offsite --schedule "0 * * * *" --keep hourly=24,daily=7',
        ),
        (
            option("--to", metavar="TARGET", required=True, help="backup target"),
            option("--schedule", metavar="CRON", default="", help='cron expression (default "0 4 * * *")'),
            option("--time-zone", metavar="ZONE", default="", help="time zone of the schedule (default UTC)"),
            option("--keep", metavar="RULES", default="", help="backups to keep (default last=3,daily=7,weekly=4)"),
            _ACCEPT_OLDER,
            flag("--stop", help="end the schedule for this target; its backups stay"),
            DETACH,
            OUTPUT,
        ),
    ),
    Command(
        "backup ls",
        "cli.commands.volumes.backups:ls",
        "List the backups of a volume, also of one that was removed, or those of the cluster's state.",
        ("fairway backup ls --volume shop/data", "fairway backup ls --from offsite"),
        (
            option("--volume", metavar="VOLUME", default="", help="list its backups (default: the cluster's state)"),
            FROM,
            option("target", metavar="TARGET", nargs="?", default=argparse.SUPPRESS, help=argparse.SUPPRESS),
            CLUSTER,
            QUIET,
            OUTPUT,
        ),
    ),
    Command(
        "backup rm",
        "cli.commands.volumes.backups:remove",
        "Remove backups of a volume or of the cluster's state, and free their space at once.",
        ("fairway backup rm --volume shop/data 4f1c09ab 77d2e610", "fairway backup rm --from offsite 0b93c2d7"),
        (
            option(
                "backups", metavar="BACKUP", nargs="*", help="ID of a backup; without any, only unused space is freed"
            ),
            option(
                "--volume", metavar="VOLUME", default="", help="volume that they are of (default: the cluster's state)"
            ),
            option("--from", dest="target", metavar="TARGET", default="", help="backup target that has them"),
        ),
        method="RemoveBackups",
    ),
    Command(
        "volume backup",
        "cli.commands.volumes.schedules:back_up",
        "Back up a volume now; it goes on if you leave. Or set the schedule of a volume outside any app.",
        (
            "fairway volume backup shop/data",
            "fairway volume backup shop/data --to nas",
            'fairway volume backup photos --to offsite --schedule "0 3 * * *" --keep daily=7',
            'fairway volume backup photos --to nas --schedule "0 * * * *" --keep hourly=24 --add',
        ),
        (
            _VOLUME,
            option("--to", metavar="TARGET", default="", help="backup target (default: each one of the volume)"),
            flag("--accept-size", help="let this backup count even if it is much smaller than the last one"),
            _ACCEPT_OLDER,
            flag("--cancel", help="stop the backup or restore that is under way"),
            *SCHEDULE_OPTIONS,
            flag("--add", help="add a schedule for the target of --to, and keep those for other targets"),
            flag("--stop", help="end its schedules, or with --to one of them; its backups stay"),
            flag("-y", "--yes", help="change the schedule even if that removes backups"),
            DETACH,
            OUTPUT,
        ),
        method="BackUpVolume",
    ),
    Command(
        "volume backups",
        "cli.commands.volumes.backups:ls",
        "List the backups of a volume, also of one that was removed.",
        ("fairway backup ls --volume shop/data", "fairway backup ls --volume shop/data --from nas"),
        (_VOLUME, FROM, CLUSTER, QUIET, OUTPUT),
        method="ListBackups",
        replaced_by="backup ls --volume",
    ),
)
