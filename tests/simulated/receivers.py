"""Receivers of webhooks for simulated clusters. The fixture `receivers` installs them."""

from __future__ import annotations

import contextlib
import json
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import trio

from daemon.monitoring.webhooks import http
from daemon.monitoring.webhooks.delivery_result import DeliveryResult


class Receivers:
    """By the first label of their host name. One answers with its `failure`, if it has any."""

    def __init__(self) -> None:
        self.bodies: dict[str, list[Any]] = defaultdict(list)
        self.tried_s: dict[str, list[float]] = defaultdict(list)
        self.failure: dict[str, DeliveryResult] = {}
        self.on_taken: Callable[[], None] = lambda: None

    async def post(self, url: str, body: bytes, *_: Any) -> DeliveryResult:
        name = url.removeprefix("https://").partition(".")[0]
        self.tried_s[name].append(trio.current_time())
        await trio.sleep(0.05)
        if name in self.failure:
            return self.failure[name]
        self.bodies[name].append(json.loads(body or "null"))
        self.on_taken()
        await trio.sleep(0.05)
        return DeliveryResult(status="status 200", response_text="ok")

    def titles(self, name: str) -> list[str]:
        return [each["text"].splitlines()[0].removesuffix(" (simulated)") for each in self.bodies[name]]


@contextlib.contextmanager
def installed() -> Iterator[Receivers]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(http, "post", (receivers := Receivers()).post)
        yield receivers


def create(caller: Any, name: str, kind: str = "slack", *options: str) -> None:
    caller.fairway("webhook", "create", name, "--type", kind, "--url", f"https://{name}.invalid", *options)
