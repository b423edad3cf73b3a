"""A provider outside the cluster, as the hooks of addresses reach it. Every hook behaves like this one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import trio

from daemon.network.addresses.hooks.runner import HookFailed


@dataclass(frozen=True)
class HookRun:
    at_s: float
    host: str
    arguments: tuple[str, ...]
    variables: Mapping[str, str]


class SimulatedProvider:
    def __init__(self) -> None:
        self.records: dict[str, list[str]] = {}  # by name: addresses or texts; by floating address: its host
        self.runs: list[HookRun] = []
        self.failing: set[str] = set()  # verbs, and names of hosts that do not reach it
        self.delay_s = 0.2
        self.write_s = 0.0  # how much longer than that a change takes

    async def run(self, host: str, arguments: Sequence[str], variables: Mapping[str, str], seconds: float) -> str:
        verb, subject, *values = arguments
        self.runs.append(HookRun(trio.current_time(), host, tuple(arguments), variables))
        delay_s = self.delay_s + (0 if verb == "get-txt" else self.write_s)
        await trio.sleep(min(delay_s, seconds))
        if delay_s > seconds:
            raise HookFailed(f"`{verb}` took more than {seconds:g} s")
        if {verb, host} & self.failing:
            raise HookFailed(f"`{verb}` returned exit status 1")
        if verb == "get-txt":
            return "".join(f"{each}\n" for each in self.records.get(subject, ()))
        assert values, f"{subject} would lead nowhere"
        self.records[subject] = values
        return ""
