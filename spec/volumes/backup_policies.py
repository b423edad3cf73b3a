"""Defines `x-fairway.backup` for volumes: to which targets a volume is backed up, when, and what is kept.

A volume has one policy for each target. The first is its `backup` field, and the others are in `backup.more`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from copy import deepcopy
from typing import Any

from proto.backup_policy_pb2 import BackupPolicy, BackupRetention
from proto.rules.cron import CronError, UnknownZone, parse
from spec.forms import NAME
from spec.kinds import Integer, Text, elements
from spec.problems import KeyPath
from spec.table import Field, Part, Table
from spec.volumes.storage import DRIVERS, STORAGE, DriverCapability, driver_of

POLICIES_MAX = 8  # of one volume
SEVERAL_TARGETS = "backups of a volume to several targets"  # names the feature in messages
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
    Field(
        "to",
        "target",
        NAME,
        "Name of the [backup target](data-backups.md), or a list of [several](data-backups.md#several-targets)",
    ),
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


def split_policies(backup: BackupPolicy | None) -> list[BackupPolicy]:
    """Returns one policy for each target of a `backup` field. The caller must not change them."""
    if backup is None or not backup.more:
        return [backup] if backup is not None and backup.target else []
    first = deepcopy(backup)
    first.ClearField("more")
    return [first, *backup.more]


def join_policies(policies: Sequence[BackupPolicy]) -> BackupPolicy | None:
    """Returns the `backup` field for these policies, or None if there are none."""
    if not policies:
        return None
    backup = deepcopy(policies[0])
    backup.more.extend(policies[1:])
    return backup


def check_policies(backup: BackupPolicy, at: KeyPath) -> None:
    """Checks a volume's `backup` field."""
    if not backup.more:
        check_policy(backup, at)
    elif len(policies := split_policies(backup)) > POLICIES_MAX:
        at.refuse(f"has {len(policies)} targets; the limit is {POLICIES_MAX}")
    else:
        for index, policy in enumerate(policies):
            check_policy(policy, at[index])
            if policy.target and any(earlier.target == policy.target for earlier in policies[:index]):
                at[index]["to"].refuse(f"names {policy.target} again; a volume has one schedule for each target")


def check_policy(policy: BackupPolicy, at: KeyPath) -> None:
    """Checks the policy for one target."""
    if policy.more:
        at.refuse("must have one target")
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


class _Policies(Part):
    """Reads one policy or a list of them. A list under `to` stands for the same policy at each of those targets."""

    def __init__(self) -> None:
        super().__init__(POLICY)
        one = self.schema
        name = one["properties"]["to"]
        one["properties"]["to"] = {
            "anyOf": [name, {"type": "array", "items": name}],
            "description": name["description"],
        }
        self.schema = {"anyOf": [one, {"type": "array", "items": one}]}

    def read(self, value: Any, message: Any, at: KeyPath) -> None:
        entries = [*self._one_for_each_target(value, at)]
        for index, (entry_at, entry) in enumerate(entries):
            POLICY.read(entry, message.more.add() if index else message, entry_at)
            if len(entries) > 1:
                at.findings.origins[at[index].path] = entry_at.path

    @staticmethod
    def _one_for_each_target(value: Any, at: KeyPath) -> Iterator[tuple[KeyPath, Any]]:
        for entry_at, entry in elements(value, at) if isinstance(value, list) else [(at, value)]:
            if isinstance(entry, dict) and isinstance(entry.get("to"), list):
                yield from ((entry_at, {**entry, "to": name}) for name in entry["to"] or [None])
            else:
                yield entry_at, entry


_POLICIES = _Policies()


class VolumeKeys(Part):
    """Reads a volume's `x-fairway`. Keeps `backup` out of the storage settings.

    A volume with only that key thus remains a plain folder without storage settings.
    """

    def __init__(self) -> None:
        super().__init__(Table(*STORAGE.fields, Field("backup", "", _POLICIES, "[Backups](data-backups.md)")))

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        if isinstance(value, dict) and "backup" in value:
            message.backup.SetInParent()
            _POLICIES.read(value["backup"], message.backup, at["backup"])
            value = {key: setting for key, setting in value.items() if key != "backup"} or None
        super().fill(value, message, name, at)


class _Policy(Text):
    def check(self, value: Any, at: KeyPath) -> None:
        check_policies(value, at["backup"])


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
