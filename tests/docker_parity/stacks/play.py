"""Plays the lives of stacks side by side, and lists for each step what went well."""

from __future__ import annotations

import contextlib
import json
import logging
import shutil
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from bench.programs import wait
from net.netlink.namespaces import within_namespace
from tests.docker_parity.engines import Engine
from tests.docker_parity.stacks.catalogue import STEPS, Stack

RECORDED = Path(__file__).with_name("recorded")  # what Docker did, by stack
STACKS_AT_ONCE_MAX = 5
ANSWER_S_MAX, POLL_S = 150.0, 0.25
REQUESTS_AFTERWARDS = OPEN_REQUESTS_MAX = 8
# Every other step has a gap on both engines, and only the timing decides whether a request meets it.
STEPS_IN_SERVICE = ("restart", "change", "scale")

log = logging.getLogger(__name__)


class Life:
    def __init__(self, engine: Engine, stack: Stack) -> None:
        self.stack = stack
        self.facts: dict[str, list[str]] = {}  # by step
        self.failure = ""  # of the step that ended the life early
        self._last_errors: dict[str, list[str]] = {}  # by step
        self._engine = engine
        self._client = stack.client(stack.port)
        self._file = stack.file()
        self._project = shutil.copytree(stack.folder, engine.folder / stack.name)

    def go_through(self, steps: Iterable[str]) -> None:
        for step in steps:
            if self.failure or (step == "scale" and not self.stack.scaled):
                continue
            try:
                self.facts[step] = self._observe(step)
            except Exception as error:  # the other stacks play on
                self.failure = f"{step}: {error}\n{self._engine.logs(self._project)}"
                log.info("%s: %s", self.stack.name, self.failure)

    def record(self) -> None:
        lines = (f"{json.dumps(each)}\n" for each in self.facts.items())
        (RECORDED / f"{self.stack.name}.jsonl").write_text("".join(lines))

    def worse_than_recorded(self) -> list[str]:
        recorded = dict(map(json.loads, (RECORDED / f"{self.stack.name}.jsonl").read_text().splitlines()))
        found = [
            f"{step}: only with Compose: {fact} {self._last_errors[step]}"
            for step, facts in self.facts.items()
            for fact in recorded[step]
            if fact not in facts
        ]
        return [*found, self.failure] if self.failure else found

    def _observe(self, step: str) -> list[str]:
        if step in self.stack.steps_with_job:
            self._ask(self._client.request, "/job", f"job-at-{step}")
            self._soon(self._find, f"job-at-{step}-begun")
        with self._requests() as meanwhile:
            self._take(step)
            self._soon(self._client.write, f"after-{step}")
            self._soon(self._find, f"after-{step}")
            wait(lambda: self._engine.has_settled(self._project), "all tasks are ready", ANSWER_S_MAX, 4 * POLL_S)
        with self._requests() as afterwards:
            wait(lambda: len(afterwards) >= REQUESTS_AFTERWARDS, "the requests are sent", ANSWER_S_MAX, POLL_S)
        errors = [repr(each.exception())[:100] for each in meanwhile + afterwards if each.exception()]
        log.info("%s: %s: %d requests failed %s", self.stack.name, step, len(errors), errors[-1:])
        self._last_errors[step] = errors[-3:]
        records = self._soon(self._client.read)
        facts = {f"has {kind}-{each}": f"{kind}-{each}" in records for kind in ("after", "job-at") for each in STEPS}
        facts["no request fails"] = not errors and step in STEPS_IN_SERVICE
        facts["no request fails afterwards"] = not any(each.exception() for each in afterwards)
        return [fact for fact, holds in facts.items() if holds]

    def _take(self, step: str) -> None:
        take = partial(self._engine.take, self._project)
        match step:
            case "up":
                take("up")
                self._soon(self._client.install)
            case "crash":
                self._engine.crash(self._project, self.stack.crashed)
            case "restart":
                take("restart", self.stack.crashed)
            case "change":
                self._deploy_with(self.stack.changed, ulimits={"core": 0})  # any key that needs a new container
            case "scale":
                self._deploy_with(self.stack.scaled, scale=2)
            case "stop-start" | "down-up":
                for command in step.split("-"):
                    take(command)

    def _deploy_with(self, service: str, **keys: Any) -> None:
        self._file["services"][service] |= keys
        (self._project / "compose.yaml").write_text(json.dumps(self._file))
        self._engine.take(self._project, "up")

    def _find(self, record: str) -> None:
        assert record in self._client.read(), f"{record} is missing"

    def _ask(self, request: Callable[..., Any], *arguments: str) -> Any:
        return within_namespace(self._engine.network(), partial(request, *arguments))

    def _soon(self, request: Callable[..., Any], *arguments: str) -> Any:
        deadline = time.monotonic() + ANSWER_S_MAX
        while time.monotonic() < deadline:
            with contextlib.suppress(Exception):
                return self._ask(request, *arguments)
            time.sleep(POLL_S)
        return self._ask(request, *arguments)

    @contextlib.contextmanager
    def _requests(self) -> Iterator[list[Future[None]]]:
        """Sends requests at a fixed rate until the block ends. One that hangs must not hide a gap from the next."""
        sent, done = [], threading.Event()

        def send() -> None:
            while not done.wait(POLL_S):
                if sum(not each.done() for each in sent) < OPEN_REQUESTS_MAX:
                    sent.append(pool.submit(self._ask, self._client.ping))

        with ThreadPoolExecutor(OPEN_REQUESTS_MAX + 1) as pool:
            pool.submit(send)
            try:
                yield sent
            finally:
                done.set()


def play(engine: Engine, stacks: Iterable[Stack]) -> dict[str, Life]:
    """Returns the lives by name. Each goes at its own pace, except that all share the reboot."""
    lives, reboot = {stack.name: Life(engine, stack) for stack in stacks}, STEPS.index("reboot")
    with ThreadPoolExecutor(STACKS_AT_ONCE_MAX) as pool:
        list(pool.map(lambda life: life.go_through(STEPS[:reboot]), lives.values()))
        engine.reboot()
        list(pool.map(lambda life: life.go_through(STEPS[reboot:]), lives.values()))
    return lives
