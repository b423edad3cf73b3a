"""Defines `x-fairway.backup` for volumes and services, and validates the access settings of backup targets.

A "target" is a restic repository. A "recipe" is a built-in pair of dump and load scripts for one kind of database. A
"drill" is a test that starts a service on a restored backup.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping; a bare
value sets the key `short`. With `restarts=False`, a change replaces no tasks. `at` is the key being checked, and
collects its errors.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

from proto.backup_policy_pb2 import BackupPolicy, BackupRetention
from proto.data_backups_pb2 import BackupAccess, BackupHooks, BackupRun
from proto.rules.cron import CronError, UnknownZone, parse
from spec.formatting import duration_text, names_text
from spec.forms import NAME
from spec.kinds import Choice, Duration, Integer, Text, TextList
from spec.lifecycle import HOOK
from spec.problems import KeyPath
from spec.table import Field, Part, Table
from spec.volumes.backup_recipes import RECIPES
from spec.volumes.storage import DRIVERS, STORAGE, DriverCapability, driver_of

# Kinds of backups in a restic repository, which restic calls snapshots.
LIVE = "live"  # files copied while they were in use
SNAPSHOT = "snapshot"  # files copied from a snapshot of the volume
STOPPED = "stopped"  # files copied while no task was using them
DUMP = "dump"  # the output of a dump command
STATE = "state"  # the cluster's state
IMAGE = "image"  # a container image
FILES = "files"  # a volume's files that are backed up alongside its dump
KIND_LABELS = {
    LIVE: "live copy",
    SNAPSHOT: "snapshot",
    STOPPED: "files at rest",
    DUMP: "dump",
    STATE: "cluster state",
}
ORIGINAL = "original"  # names the backup history of a cluster that was never restored from a backup
ID_CHARACTERS = 8  # the length of restic's short snapshot ids
# A target's password also encrypts backups of the cluster's state, so it has the same minimum as their passphrase.
PASSWORD_BYTES_MIN = 12
ACCESS_BYTES_MAX = 128 << 10

_PERIODS = {"hourly": "hour", "daily": "day", "weekly": "week", "monthly": "month", "yearly": "year"}
_BACKENDS = ("s3", "sftp", "rest", "b2", "azure", "gs", "swift", "rclone")
_VARIABLE = re.compile(
    r"(AWS|MINIO|B2|AZURE|GOOGLE|OS|ST|RCLONE|RESTIC_REST|RESTIC_AWS)_[A-Z0-9_]+"
    r"|RESTIC_(COMPRESSION|PACK_SIZE|READ_CONCURRENCY)|(?i:(https?|no)_proxy)|GOMAXPROCS|GOGC"
)
_GLOB = re.compile(r"(?:[^\[\\]|\\[^/]|\[[^\]/]+\])*", re.DOTALL)
_PASSWORD_IN_URL = re.compile(r"(?<=://)([^/:@]*):(.*)@")

RETENTION = Table(
    Field("last", "last", Integer(0, 100_000), "Number of newest backups to keep"),
    *(
        Field(key, key, Integer(0, 100_000), f"Number of {unit}s for which the last backup is kept")
        for key, unit in _PERIODS.items()
    ),
)


def format_retention(keep: BackupRetention) -> str:
    return ",".join(f"{field.name}={count}" for field, count in keep.ListFields())


class _Retention(Part):
    def check(self, value: Any, at: KeyPath) -> None:
        if not value.ListFields():
            at.refuse("keeps nothing; write it like {daily: 7}, or remove it to keep all backups")
        super().check(value, at)


POLICY = Table(
    Field("to", "target", NAME, "Name of the [backup target](data-backups.md)"),
    Field("schedule", "cron", Text(), 'Cron expression; "0 3 * * *" is every day at 3:00. Without it, only on request'),
    Field("time_zone", "time_zone", Text(), "IANA time zone of the schedule; UTC by default"),
    Field(
        "keep",
        "keep",
        _Retention(RETENTION),
        "Which [scheduled backups](data-backups.md#retention) are kept; all by default",
    ),
    Field("drill", "drill_cron", Text(), "Cron expression for [drills](backup-checks.md#drills) of the newest backup"),
)


def check_policy(policy: BackupPolicy, at: KeyPath) -> None:
    if not policy.target:
        at["to"].refuse("is missing: name a target of `fairway backup target ls`")
    for key, cron in (("schedule", policy.cron), ("drill", policy.drill_cron)):
        try:
            if parse(cron or "0 0 * * *", policy.time_zone).next_after(0) is None:
                at[key].refuse(f"{cron!r} matches no date")
        except UnknownZone as error:
            at["time_zone"].refuse(str(error))
            break
        except CronError as error:
            at[key].refuse(str(error))
    POLICY.check(policy, at)


class VolumeKeys(Part):
    """Reads a volume's `x-fairway`. Keeps `backup` out of the storage settings.

    A volume with only that key thus remains a plain folder without storage settings.
    """

    def __init__(self) -> None:
        super().__init__(Table(*STORAGE.fields, Field("backup", "", Part(POLICY), "[Backups](data-backups.md)")))

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        if isinstance(value, dict) and "backup" in value:
            message.backup.SetInParent()
            POLICY.read(value["backup"], message.backup, at["backup"])
            value = {key: setting for key, setting in value.items() if key != "backup"} or None
        super().fill(value, message, name, at)


class _Policy(Text):
    def check(self, value: Any, at: KeyPath) -> None:
        check_policy(value, at["backup"])


def _check_volume(volume: Any, at: KeyPath) -> None:
    driver = DRIVERS.get(driver_of(volume.storage))
    if volume.external:
        at["backup"].refuse(
            "has no effect together with external; set it in the app that defines the volume, or if none does, with "
            "`fairway volume backup NAME --to TARGET --schedule CRON`"
        )
    elif volume.driver_options:
        at["backup"].refuse("does not apply to a volume that driver_opts mount from elsewhere; back it up there")
    elif driver is not None and DriverCapability.FILES not in driver.can:
        at["backup"].refuse(f"does not apply to the driver {volume.storage.driver}, which holds no files")


POLICY_OF_VOLUME = Field("x-fairway", "backup", _Policy(), rule=_check_volume)  # `VolumeKeys` reads it


class _Hook(Part):
    def __init__(self) -> None:
        super().__init__(HOOK, short="command")
        self.schema = {"anyOf": [{"type": "array", "items": {"type": "string"}}, *self.schema["anyOf"]]}

    def check(self, value: Any, at: KeyPath) -> None:
        if not any(value.command):
            at.refuse("has no command")
        super().check(value, at)


class _Pattern(Text):
    def check(self, value: Any, at: KeyPath) -> None:
        if not is_relative_path(value) or not _GLOB.fullmatch(value):
            at.refuse(f"{value[:64]!r} must be a path within the volume, such as cache or **/*.log")
        super().check(value, at)


_HOOKS = Table(
    Field("recipe", "recipe", Choice({name: name for name in RECIPES}), "Stands for `dump` and `load` of a database"),
    Field("before", "before", _Hook(), "Runs in the task before a backup; if it fails, so does the backup"),
    Field("after", "after", _Hook(), "Runs in the task afterwards, also when the backup has failed"),
    Field("dump", "dump", _Hook(), "Its output is backed up, with the volume's other files"),
    Field("load", "load", _Hook(), "Reads that output from standard input in a restore"),
    Field(
        "exclude", "exclude", TextList(_Pattern()), "Paths in the volume that are left out; `*` and `**` are wildcards"
    ),
    Field("check", "check", _Hook(), "Runs in a drill once the service is healthy; if it fails, so does the drill"),
    Field("timeout", "timeout_ms", Duration(1000), "For `before` and `check`, and for a silent `dump` or `load`"),
    Field("volume", "volume", Text(), "The volume that the commands are for; by default each one of the service"),
    hints=dict.fromkeys(("to", "schedule", "keep"), "set it in x-fairway.backup of the volume"),
)


class _Hooks(Part):
    def check(self, value: Any, at: KeyPath) -> None:
        if value.HasField("dump") != value.HasField("load"):
            at.refuse("needs both dump and load, or the backup could not be restored")
        if value.HasField("ready"):
            at.refuse("has a command that only a recipe may set")
        if value.recipe and value.HasField("dump"):
            at.refuse("has both a recipe and dump; remove one of them")
        super().check(value, at)


BACKUP_HOOKS = Field(
    "x-fairway.backup",
    "backup",
    _Hooks(_HOOKS, short="recipe"),
    "A [recipe or commands](database-backups.md) for backups",
    restarts=False,
)


def describe_restore(run: BackupRun) -> str:
    """Describes a successful restore or drill."""
    duration = duration_text(max(run.result.finished_unix_ms - run.started_unix_ms, 1000) // 1000 * 1000)
    # `staged`: the service was started on the restored data.
    service_outcome = ", and its service worked on it" * run.staged
    if run.result.unchecked:
        service_outcome = ", and its service started on it; no health check or `check` command shows whether it works"
    return f"backup {run.restore.id[:ID_CHARACTERS]} was restored in {duration}{service_outcome}"


RECOVERY_KEYS = "recipe, exclude, check and timeout of backups"


def needs_recovery_level(hooks: BackupHooks) -> bool:
    """Returns whether the settings use one of RECOVERY_KEYS, which older hosts do not support."""
    return bool(hooks.recipe or hooks.exclude or hooks.HasField("check") or hooks.timeout_ms)


def is_relative_path(path: str) -> bool:
    """Returns whether the path is relative and normalized, and so cannot escape its base folder."""
    return "\0" not in path and {"", ".", ".."}.isdisjoint(path.split("/"))


def literal_pattern(path: str) -> str:
    """Returns a glob pattern that matches only this path."""
    return re.sub(r"[*?\[\\]", r"\\\g<0>", path)


def is_folder(repository: str) -> bool:
    return repository.startswith("/")


def location_of(repository: str) -> str:
    """Returns the repository's location with any password masked."""
    return _PASSWORD_IN_URL.sub(r"\1:***@", repository)


def secrets_of(access: BackupAccess) -> list[str]:
    """Returns the secret values that must never appear in a message."""
    in_urls = (_PASSWORD_IN_URL.search(text) for text in (access.repository, *access.environment.values()))
    values = (value for name, value in access.environment.items() if re.search("KEY|SECRET|PASS|TOKEN|SAS", name))
    return [text for text in (access.password, *values, *(match[2] for match in in_urls if match)) if text]


def access_problems(access: BackupAccess) -> Iterator[str]:
    """Yields the problems in a target's access settings, without quoting any secret."""
    backend = access.repository.partition(":")[0]
    if not is_folder(access.repository) and (backend not in _BACKENDS or ":" not in access.repository):
        yield f"the repository must be an absolute path, or begin with {', '.join(f'{kind}:' for kind in _BACKENDS)}"
    if len(access.password.encode()) < PASSWORD_BYTES_MIN or "\n" in access.password:
        yield f"the password must be one line of at least {PASSWORD_BYTES_MIN} bytes"
    for name in sorted(access.environment):
        if not _VARIABLE.fullmatch(name):
            yield f"the variable {name[:64]!r} is not a setting of a backend of restic"
    if any(not re.fullmatch(r"[a-z0-9]+\.[a-z0-9.-]+=.*", option) for option in access.options):
        yield "an option must look like s3.region=eu-west-1"
    if (access.ssh_key or access.known_hosts) and backend != "sftp":
        yield "an SSH key and known hosts are for sftp: repositories"
    if any(
        "\0" in text for text in (access.repository, access.password, *access.environment.values(), *access.options)
    ):
        yield "a value contains a NUL character"
    if access.ByteSize() > ACCESS_BYTES_MAX:
        yield f"the settings have more than {ACCESS_BYTES_MAX >> 10} KiB"


def describe_unreadable(snapshot_ids: Sequence[str]) -> str:
    """Returns a warning about damaged snapshots. There is no way to tell what they were backups of."""
    names = names_text([snapshot_id[:ID_CHARACTERS] for snapshot_id in snapshot_ids], "snapshots")
    return f"the repository has damaged snapshots ({names}), which may be newer than this backup"
