"""Defines `x-fairway.backup` for volumes: to which targets a volume is backed up, when, and what is kept."""

from __future__ import annotations

from typing import Any

from proto.backup_policy_pb2 import BackupPolicy, BackupRetention
from proto.rules.cron import CronError, UnknownZone, parse
from spec.forms import NAME
from spec.kinds import Integer, Text
from spec.problems import KeyPath
from spec.table import Field, Part, Table
from spec.volumes.storage import DRIVERS, STORAGE, DriverCapability, driver_of

_PERIODS = {"hourly": "hour", "daily": "day", "weekly": "week", "monthly": "month", "yearly": "year"}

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
