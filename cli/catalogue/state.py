"""Declares the commands for Raft, backups of the cluster's state, and disaster recovery.

A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

from cli.catalogue.command import LABEL, OUTPUT, PUBLIC_ADDRESS, Command, flag, option
from cli.catalogue.data_backups import ACCESS_OPTIONS, AT, CLUSTER, FROM

_BACKUP_FILE = option("file", metavar="FILE", nargs="?", default="", help="the backup file")
_PLAN = flag("--plan", help="only show what would be kept and what would be lost")
_YES = flag("-y", "--yes", help="do not ask for confirmation")

STATE: tuple[Command, ...] = (
    Command(
        "raft status",
        "cli.commands.raft:status",
        "Show the leader, the voters with their progress, and how many may fail.",
        ("fairway raft status", "fairway raft status -o json"),
        (OUTPUT,),
        method="RaftStatus",
    ),
    Command(
        "raft transfer",
        "cli.commands.raft:transfer",
        "Transfer leadership to another voter. In a cluster of two hosts, the single vote moves with it.",
        ("fairway raft transfer host-2", "fairway raft transfer   # to the most up-to-date voter"),
        (
            option(
                "node", metavar="HOST", nargs="?", default="", help="new leader (default: the most up-to-date voter)"
            ),
            OUTPUT,
        ),
    ),
    Command(
        "cluster export",
        "cli.commands.backup:create",
        "Back up the cluster's state to a file. The cluster keeps running.",
        ("fairway cluster export prod.fairway-backup --passphrase-file /root/passphrase",),
        (
            option("file", metavar="FILE", help="backup file; must not exist yet"),
            option(
                "--passphrase-file",
                metavar="FILE",
                required=True,
                help="file whose first line is the passphrase for the cluster key, or - for standard input",
            ),
            flag("--encrypt", help="encrypt the whole file, with configs and project files"),
            OUTPUT,
        ),
    ),
    Command(
        "backup verify",
        "cli.commands.backup:verify",
        "Verify a backup file, which works without a cluster, or restore a sample of the backups at each target.",
        (
            "fairway backup verify",
            "fairway backup verify --from offsite",
            "fairway backup verify --drill --volume shop/data",
            "fairway backup verify prod.fairway-backup",
            "fairway backup verify prod.fairway-backup --passphrase-file /root/passphrase",
        ),
        (
            _BACKUP_FILE,
            option(
                "--passphrase-file",
                metavar="FILE",
                default="",
                help="also check this passphrase; needed for an encrypted backup",
            ),
            FROM,
            flag("--all-data", help="read all data of the repository instead of 5%%"),
            flag("--drill", help="restore the newest backups into scratch volumes, and start their services on them"),
            option("--volume", metavar="VOLUME", default="", help="verify only its targets, or drill only this volume"),
            OUTPUT,
        ),
    ),
    Command(
        "cluster restore",
        "cli.commands.backup:restore",
        "Restore a cluster from a backup, on a new host or on a voter that has lost its state.",
        (
            "fairway cluster restore prod.fairway-backup --passphrase-file /root/passphrase --plan",
            "fairway cluster restore prod.fairway-backup --passphrase-file /root/passphrase",
            "fairway cluster restore --repository s3:s3.example.com/backups --password-file password --env-file "
            "keys.env",
            "fairway cluster restore prod.fairway-backup --passphrase-file /root/passphrase --rehearsal",
        ),
        (
            _BACKUP_FILE,
            option(
                "--passphrase-file",
                metavar="FILE",
                default="",
                help="file with the passphrase of the backup, or with the password that the repository had then",
            ),
            *ACCESS_OPTIONS,
            AT,
            CLUSTER,
            option("--name", default="", help="name of this host (default: its host name)"),
            option("--address", default="", help="address at which other hosts reach this one"),
            PUBLIC_ADDRESS,
            LABEL,
            flag("--rehearsal", help="restore for practice, beside the original: change nothing outside the cluster"),
            flag("--end-rehearsal", help="restore nothing, but make a rehearsal the real cluster"),
            flag("--no-context", help="do not store the operator's certificate in a context"),
            _PLAN,
            _YES,
            OUTPUT,
        ),
    ),
    Command(
        "raft recover",
        "cli.commands.backup:recover",
        "Recover from the permanent loss of most voters, using this host's state.",
        ("fairway raft recover --plan", "fairway raft recover"),
        (_PLAN, _YES, OUTPUT),
    ),
)
