"""Defines `logging`, which sets how much task output is retained and where it is sent.

A "receiver" is an external log service, such as syslog.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping. `at` is
the key being checked, and collects its errors.
"""

from __future__ import annotations

from typing import Any

from proto import objects_pb2 as objects
from proto.rules import log_receivers
from proto.rules.container_rules import (
    LOG_AGE_S_MAX,
    LOG_AGE_S_MIN,
    LOG_BYTES_PER_S_MAX,
    LOG_BYTES_PER_S_MIN,
    LOG_FILES_MAX,
    LOG_LINES_PER_S_MAX,
    LOG_SIZE_BYTES_MAX,
    LOG_SIZE_BYTES_MIN,
)
from spec.kinds import Custom, Duration, Flag, Integer, Size, choice_schema, entries, ignored, text_of
from spec.problems import KeyPath
from spec.table import Field, Part, Table

_FILES = objects.Logging.DRIVER_FILES
# Both of Docker's file drivers map to one driver, which writes Fairway's own format.
DRIVERS = {"json-file": _FILES, "local": _FILES, "none": objects.Logging.DRIVER_NONE, **log_receivers.DRIVERS}
_LABELS_HINT = "`fairway logs` shows the task of each line"
_BLOCKING_HINT = "tasks wait if the log cannot be written fast enough"
_WITHOUT_EFFECT = {
    **dict.fromkeys(("labels", "labels-regex", "env", "env-regex"), _LABELS_HINT),
    "mode": _BLOCKING_HINT,
    "max-buffer-size": _BLOCKING_HINT,
    "fluentd-async": "a slow receiver never blocks a task",
    "fluentd-buffer-limit": "unsent lines wait in the log, within max-size and max-file",
    "fluentd-request-ack": "acknowledgements are always requested",
    "fluentd-sub-second-precision": "timestamps always have nanoseconds",
}


def _read_driver(value: Any, logging: Any, at: KeyPath) -> None:
    name = text_of(value) or "json-file"
    if name in DRIVERS:
        logging.driver = DRIVERS[name]
    else:
        at.refuse(
            f"{name!r} is not supported by Fairway: logs are kept on the task's host (json-file, local), sent on from "
            f"there ({', '.join(log_receivers.DRIVERS)}), or not kept (none)"
        )


def _store_receiver_option(value: Any, logging: Any, at: KeyPath) -> None:
    """Stores a log receiver's option under the key that it has in the file."""
    logging.options[str(at.path[-1])] = text_of(value)


def _check_receiver_options(value: Any, at: KeyPath) -> None:
    if len(value) > len(log_receivers.ALL_OPTIONS):
        at.refuse("has unknown options")


OPTIONS = (
    Field(
        "options.max-size",
        "size_bytes_max",
        Size(LOG_SIZE_BYTES_MIN, LOG_SIZE_BYTES_MAX),
        "Maximum size of a file before rotation, 16k to 256m",
    ),
    Field("options.max-file", "files_max", Integer(1, LOG_FILES_MAX), "Maximum number of files for each task"),
    Field(
        "options.max-age",
        "age_s_max",
        Duration(LOG_AGE_S_MIN * 1000, LOG_AGE_S_MAX * 1000, unit_ms=1000),
        "Maximum age of a file before rotation",
    ),
    Field("options.compress", "compress", Flag(), "Compress rotated files"),
    Field(
        "options.rate-lines",
        "lines_per_s_max",
        Integer(1, LOG_LINES_PER_S_MAX),
        "Maximum lines per second; the rest is dropped and counted",
    ),
    Field(
        "options.rate-bytes",
        "bytes_per_s_max",
        Size(LOG_BYTES_PER_S_MIN, LOG_BYTES_PER_S_MAX),
        "Maximum bytes per second; the rest is dropped and counted",
    ),
)
LOGGING = Table(
    Field(
        "driver",
        "",
        Custom(_read_driver, schema=choice_schema([*DRIVERS])),
        "`json-file` and `local` keep logs on the task's host; `journald`, `syslog`, `fluentd` and `otlp` also send "
        "them to a receiver; `none` keeps nothing",
    ),
    *OPTIONS,
    *(Field(f"options.{name}", "", Custom(_store_receiver_option)) for name in sorted(log_receivers.ALL_OPTIONS)),
    Field("options", "options", Custom(_store_receiver_option, _check_receiver_options)),
    *(Field(f"options.{name}", "", ignored(why), f"No effect: {why}") for name, why in _WITHOUT_EFFECT.items()),
)


class _Logging(Part):
    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        settings = entries(value, at)
        driver = text_of(settings.get("driver"))
        options = entries(settings.get("options"), at["options"])
        effective_options = {
            key: option
            for key, option in options.items()
            if driver != "none" and (driver in log_receivers.DRIVERS or key not in log_receivers.ALL_OPTIONS)
        }
        for key in options.keys() - effective_options.keys():
            at["options"][key].warn(f"has no effect with the driver {driver or 'json-file'}")
        super().fill({**settings, "options": effective_options}, message, name, at)

    def check(self, value: Any, at: KeyPath) -> None:
        super().check(value, at)
        driver = log_receivers.driver_name(value.driver)
        for name, text in sorted(value.options.items()):
            no_receiver_problem = "has no effect with a driver that sends logs nowhere"
            if problem := log_receivers.option_problem(driver, name, text) if driver else no_receiver_problem:
                at["options"][name].refuse(problem)

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return [f"{label} changed"]


LOGS = (
    Field(
        "logging",
        "container.logging",
        _Logging(LOGGING),
        "[Log rotation and log drivers](logs.md)",
    ),
)
