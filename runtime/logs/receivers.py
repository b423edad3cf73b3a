"""Stores a log's receiver and shipping progress in the log's folder.

A *receiver* is an external log service, such as syslog, to which the log is shipped. receiver.json describes it until
everything is sent, and `sent` holds the position reached, as the log file's number and the offset in it. Functions
block.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from proto.rules import log_receivers
from runtime.logs.reader import Position
from runtime.model import ContainerRequest

_RECEIVER_FILE = "receiver.json"
_POSITION_FILE = "sent"


@dataclass(frozen=True)
class Receiver:
    driver: str  # one of log_receivers.DRIVERS
    options: Mapping[str, str]
    # Values for the tag template, keyed by log_receivers.TAG_FIELDS. The field's name is a key in receiver.json.
    words: Mapping[str, str]
    own: bool = True  # whether the receiver may be on this host
    closed: tuple[str, ...] = ()  # CIDRs that the receiver must not be in either, if `own` is False

    @functools.cached_property
    def address(self) -> log_receivers.Address:
        return log_receivers.address_of(self.driver, self.options)

    @property
    def service(self) -> tuple[str, ...]:
        """Returns the tenant, app and service of the log."""
        return self.words.get("Tenant") or "default", self.words.get("App", ""), self.words.get("Service", "")

    @functools.cached_property
    def tag(self) -> str:
        return log_receivers.tag_of(self.options, self.words)


def from_request(request: ContainerRequest, task_id: str, node: str) -> Receiver | None:
    """Returns the receiver in a container's spec, or None if the log stays on the host."""
    settings = request.spec.logging
    driver = log_receivers.driver_name(settings.driver)
    if not driver:
        return None
    labels = {name.rpartition(".")[2]: value for name, value in request.labels.items()}
    app = labels.get("app", "")
    service = labels.get("service", "")
    name = labels.get("task", task_id)
    tag_values = {
        "Name": ".".join(filter(None, (app, name))),
        "ID": task_id[:12],
        "FullID": task_id,
        "ImageName": request.spec.image,
        "Tenant": labels.get("tenant", ""),
        "App": app,
        "Service": service,
        "DaemonName": node,
    }
    options = dict(settings.options)
    if driver == "syslog" and request.isolated:  # the other drivers have a field for the tenant
        options["tag"] = options.get("tag") or "{{.Tenant}}.{{.Name}}"
    return Receiver(driver, options, tag_values, request.own_log_receiver, request.closed_to_logs)


def keep(folder: Path, receiver: Receiver) -> None:
    """Saves the receiver atomically. Raises OSError."""
    temporary = folder / f"{_RECEIVER_FILE}.new"
    temporary.write_text(json.dumps(dataclasses.asdict(receiver)))
    temporary.replace(folder / _RECEIVER_FILE)


def load_saved(folder: Path) -> Receiver | None:
    """Loads the receiver. Returns None if there is none or everything has been sent."""
    try:
        saved = json.loads((folder / _RECEIVER_FILE).read_bytes())
        receiver = Receiver(
            saved["driver"], saved["options"], saved["words"], saved.get("own", True), tuple(saved.get("closed", ()))
        )
        _ = receiver.address
    except (OSError, ValueError, KeyError, TypeError):
        return None
    return receiver


def forget(folder: Path) -> None:
    """Removes the receiver once everything is sent. The position stays for the task's next container."""
    with contextlib.suppress(OSError):
        (folder / _RECEIVER_FILE).unlink()


class SendPosition:
    """Tracks how much of a log has been sent."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / _POSITION_FILE
        try:
            number, offset_bytes = map(int, self._path.read_text().split())
            self.position = Position(number, offset_bytes)
        except (OSError, ValueError):
            self.position = Position(0, 0)

    def move(self, position: Position) -> None:
        """Saves the position in a single write, since a partial one would look valid. Raises OSError."""
        self.position = position
        content = b"%-10d %-20d\n" % (position.number, position.offset_bytes)
        file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.pwrite(file, content, 0)
        finally:
            os.close(file)
