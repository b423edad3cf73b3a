"""Defines the fields that check the health of tasks: `healthcheck` and `x-fairway.probes`.

The "primary" probe selects the one task of a stateful service that receives its traffic, such as a database's primary.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping. `at` is
the key being checked, and collects its errors.
"""

from __future__ import annotations

import re
from typing import Any

from proto import objects_pb2 as objects
from proto.rules.primary import has_primary_probe
from spec.kinds import (
    Choice,
    Custom,
    Duration,
    Flag,
    Integer,
    Pairs,
    Text,
    command,
    entries,
    one_of,
    pairs,
    text_of,
)
from spec.problems import KeyPath
from spec.table import Field, Part, Table

TEST_FORMS = ("CMD", "CMD-SHELL", "NONE")
DISABLED = ["NONE"]
PROBE_KINDS = ("start", "live", "ready", "primary")
PROBE_METHODS = ("http", "tcp", "grpc", "exec")  # the methods by which a probe checks a task
COUNT_MAX = 1_000
DAY_MS = 86_400_000
HEADERS_MAX = 32
WORDS_MAX = 256  # arguments of a probe's command
_SHELL = ("/bin/sh", "-c")
_STATUS_RANGE = re.compile(r"\s*([1-5]\d\d)\s*(?:-\s*([1-5]\d\d)\s*)?")
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")


def _read_test(value: Any, check: Any, at: KeyPath) -> None:
    if isinstance(value, list):
        check.test.extend(text_of(word) for word in value)
    elif text := text_of(value):
        check.test.extend(["CMD-SHELL", text])


def _check_test(value: Any, at: KeyPath) -> None:
    test = list(value)
    if test[0] not in TEST_FORMS:
        at.refuse(f"must begin with {one_of(TEST_FORMS)}")
    elif test[0] == "NONE" and len(test) > 1:
        at.refuse("takes nothing after NONE")
    elif test[0] == "CMD" and len(test) < 2:
        at.refuse("has no command after CMD")
    elif test[0] == "CMD-SHELL" and len(test) != 2:
        at.refuse("takes one command line after CMD-SHELL")


def _read_disable(value: Any, check: Any, at: KeyPath) -> None:
    if Flag().parse(value):
        del check.test[:]
        check.test.extend(DISABLED)


# Docker's defaults: https://docs.docker.com/reference/dockerfile/#healthcheck
_DEFAULTS = {"interval_ms": 30_000, "timeout_ms": 30_000, "retries": 3, "start_interval_ms": 5_000}

HEALTHCHECK = Table(
    Field(
        "test",
        "test",
        Custom(_read_test, _check_test, schema={"type": ["string", "array"]}),
        "Command to run, as in Docker",
    ),
    Field("interval", "interval_ms", Duration(1), "Time between checks"),
    Field("timeout", "timeout_ms", Duration(1), "Maximum time of a check"),
    Field("retries", "retries", Integer(1, 1000), "Consecutive failures before a task is unhealthy"),
    Field("start_period", "start_period_ms", Duration(), "Time after the start in which failures do not count"),
    Field("start_interval", "start_interval_ms", Duration(1), "Time between checks during the start period"),
    Field(
        "disable",
        "",
        Custom(_read_disable, schema=Flag.schema),
        "Turns off the health check, including that of the image",
    ),
)


class Healthcheck(Part):
    """Reads a health check and fills in Docker's defaults. Without `test`, it only adjusts the image's own check."""

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        settings = {key: setting for key, setting in entries(value, at).items() if setting is not None}
        if not settings or settings == {"disable": False}:
            return
        super().fill(settings, message, name, at)
        check = getattr(message, name)
        if list(check.test) == DISABLED:
            message.ClearField(name)
            getattr(message, name).test.extend(DISABLED)
        elif check.test:
            for field, default in _DEFAULTS.items():
                if not getattr(check, field):
                    setattr(check, field, default)


def status_range(text: str) -> tuple[int, int]:
    """Parses "204" as (204, 204) and "200-399" as (200, 399). Raises ValueError."""
    match = _STATUS_RANGE.fullmatch(text)
    low, high = (int(match[1]), int(match[2] or match[1])) if match else (0, -1)
    if low > high:
        raise ValueError(f"{text!r} is not a status or a range of them, like 200-399")
    return low, high


def _read_expect(value: Any, probe: Any, at: KeyPath) -> None:
    probe.status_min, probe.status_max = status_range(text_of(value))


def _read_headers(value: Any, probe: Any, at: KeyPath) -> None:
    for _, name, text in pairs(value, at):
        probe.headers.add(name=name, value=text or "")


def _check_headers(value: Any, at: KeyPath) -> None:
    if len(value) > HEADERS_MAX:
        at.refuse(f"has {len(value)} headers; the limit is {HEADERS_MAX}")
    for header in value:
        if not _HEADER_NAME.fullmatch(header.name) or any(character in header.value for character in "\r\n\0"):
            at[header.name].refuse("is not a header")


def path_problem(path: str) -> str:
    if path.startswith("/") and all("!" <= character <= "~" for character in path):
        return ""
    return f"{path!r} is not a path; it begins with / and has no spaces, like /healthz?deep=1"


def _command_kind(name: str) -> Custom:
    """Returns the value type for a command in the container: a list of words, or a line for the shell."""

    def fill(value: Any, probe: Any, at: KeyPath) -> None:
        arguments = command(value, at) if isinstance(value, list) else [*_SHELL, text_of(value)]
        if not any(arguments):
            at.refuse("has no command")
        getattr(probe, name).extend(arguments)

    def check(value: Any, at: KeyPath) -> None:
        if len(value) > WORDS_MAX or any(len(word) > 4096 for word in value):
            at.refuse(f"is longer than {WORDS_MAX} words of 4096 characters")

    return Custom(fill, check, schema={"type": ["string", "array"]})


PORT = Integer(1, 65_535)
_SCHEME = Choice({"http": False, "https": True})
_PROBE = Table(
    Field(
        "http",
        "http",
        Part(
            Table(
                Field("port", "port", PORT, "Port of the task"),
                Field("path", "path", Text(rule=path_problem), "Path of the request; `/` by default"),
                Field(
                    "headers",
                    "headers",
                    Custom(_read_headers, _check_headers, schema=Pairs.schema),
                    "Headers of the request",
                ),
                Field("expect", "", Custom(_read_expect), 'Expected status or range; "200-399" by default'),
                Field("scheme", "tls", _SCHEME, "`https` does not verify the certificate"),
            )
        ),
        "HTTP GET request",
    ),
    Field("tcp", "tcp", Part(Table(Field("port", "port", PORT, "Port of the task"))), "TCP connection"),
    Field(
        "grpc",
        "grpc",
        Part(
            Table(
                Field("port", "port", PORT, "Port of the task"),
                Field("service", "service", Text(), "Service name for the health check; empty: the whole server"),
                Field("scheme", "tls", _SCHEME, "`https` does not verify the certificate"),
            )
        ),
        "grpc.health.v1.Health",
    ),
    Field("exec", "exec", _command_kind("exec"), "A command in the container"),
    Field("interval", "interval_ms", Duration(100, DAY_MS), "Time between probes"),
    Field("timeout", "timeout_ms", Duration(1, DAY_MS), "Maximum time of a probe"),
    Field("failures", "failures", Integer(1, COUNT_MAX), "Consecutive failures before the probe fails"),
    Field("successes", "successes", Integer(1, COUNT_MAX), "Consecutive successes before a failed probe passes again"),
    hints={
        "retries": "use failures",
        "start_period": "use a start probe",
        "hand_over": "it belongs to the primary probe",
    },
)
_PRIMARY_PROBE = Table(
    *_PROBE.fields,
    Field(
        "hand_over",
        "hand_over",
        _command_kind("hand_over"),
        "Runs in the primary to move the role before a planned stop",
    ),
    hints=_PROBE.hints,
)


class _Probe(Part):
    def check(self, value: Any, at: KeyPath) -> None:
        methods = [name for name in PROBE_METHODS[:3] if value.HasField(name)] + ["exec"] * bool(value.exec)
        if len(methods) != 1:
            at.refuse(f"needs exactly one of {', '.join(PROBE_METHODS)}")
        elif methods != ["exec"] and not getattr(value, methods[0]).port:
            at[methods[0]].refuse("needs port")
        elif value.hand_over and self.table is not _PRIMARY_PROBE:
            at["hand_over"].refuse("is only for the primary probe")
        super().check(value, at)


def _check_live_successes(context: Any, at: KeyPath) -> None:
    if context.live.successes > 1:
        at["successes"].refuse("must be 1 for live probes")


PROBES = Table(
    Field("start", "start", _Probe(_PROBE), "Other probes begin once it has passed. If it fails, the task is replaced"),
    Field("live", "live", _Probe(_PROBE), "If it fails, the task is replaced", rule=_check_live_successes),
    Field("ready", "ready", _Probe(_PROBE), "If it fails, the task gets no traffic until it passes again"),
    Field(
        "primary",
        "primary",
        _Probe(_PRIMARY_PROBE),
        "Only the task that passes gets the clients of a stateful service: see [Following a primary](primary.md)",
    ),
    Field(
        "on_unhealthy",
        "keep_unhealthy",
        Choice({"replace": False, "keep": True}),
        "`keep`: a task whose `healthcheck` fails is only marked unhealthy, as in Docker Compose. Default `replace`",
    ),
    hints={"liveness": "use live", "readiness": "use ready", "leader": "use primary", "master": "use primary"},
)


class _Probes(Part):
    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        empty = objects.Probes()
        old_probes = old or empty
        new_probes = new or empty
        reasons = [
            f"{kind} probe changed" for kind in PROBE_KINDS if getattr(old_probes, kind) != getattr(new_probes, kind)
        ]
        return reasons + (["on_unhealthy changed"] if old_probes.keep_unhealthy != new_probes.keep_unhealthy else [])

    def check(self, value: Any, at: KeyPath) -> None:
        if not value.ListFields():
            at.refuse(f"needs one of {', '.join(PROBE_KINDS)}, or on_unhealthy: keep")
        super().check(value, at)


def _check_primary(context: Any, at: KeyPath) -> None:
    if has_primary_probe(context.spec) and not context.spec.HasField("stateful"):
        at["primary"].refuse("is for stateful services: set x-fairway.stateful")


HEALTH: tuple[Field, ...] = (
    Field(
        "healthcheck",
        "container.healthcheck",
        Healthcheck(HEALTHCHECK),
        "As in Docker. Unhealthy tasks are replaced, with [some exceptions](task-lifecycle.md#health-checks)",
        label="health check",
    ),
    Field(
        "x-fairway.probes",
        "container.probes",
        _Probes(PROBES),
        "[Probes](probes-and-scaling.md#probes) for start, health, readiness and the primary role",
        rule=_check_primary,
    ),
)
