"""Implements `fairway demo`, which deploys a shop on three local hosts, kills one and drains another.

The hosts form a lab: a test cluster on this machine, with each host in its own namespaces.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys

from lab import host as lab_host
from lab import record as records
from lab.cluster import Lab
from lab.demo.screen import Screen
from lab.demo.story import NAME, Demo
from lab.layout import LabError
from lab.machine import DEMO_PROGRAMS, check_machine


def main(down: bool, keep: bool, name: str = NAME) -> int:
    """Runs the demo and returns its exit status. On a terminal, the lab is kept by default."""
    keep = keep or (sys.stdout.isatty() and not down and "CI" not in os.environ)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # exit cleanly, so that the lab is taken down
    try:
        check_machine(DEMO_PROGRAMS)
    except LabError as error:
        print(f"fairway demo: {error}", file=sys.stderr)
        return 1
    screen = Screen()
    if name in records.names():
        if not _may_replace(name):
            print(f"fairway demo: the lab {name} exists; remove it, or choose another --name", file=sys.stderr)
            return 1
        screen.note(f"an earlier demonstration is still up: taking it down first (lab {name!r})")
        Lab.open(name).down()
    story = Demo(screen, name)
    finished = False
    try:
        story.run()
        finished = True
    except LabError as error:
        screen.bad(str(error))
        if story.lab is not None:
            _show_logs(story.lab)
    except KeyboardInterrupt:
        screen.bad("interrupted")
    finally:
        if story.lab is not None and not (keep and finished):
            story.lab.down()
            screen.done("the lab is down; nothing of it is left")
    if keep and finished:
        _suggest_commands(screen, name)
    screen.finish()
    if keep and finished and story.lab is not None and not _show_page(story.lab, screen):
        return 1
    return 0 if finished and not story.failures else 1


def _may_replace(name: str) -> bool:
    """Asks whether to replace a lab.

    Without a terminal, allows that only for the demo's default lab, since another lab may hold the user's data.
    """
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        return name == NAME
    try:
        return input(f"The lab {name} is still up. Remove it with all its data? [y/N] ").strip().lower() in ("y", "yes")
    except EOFError:
        return False


def _show_page(lab: Lab, screen: Screen) -> bool:
    try:
        print(f"\nSee it in your browser (the link works once): {lab.serve_page()}")
    except LabError as error:
        screen.bad(str(error))
        return False
    return True


def _show_logs(lab: Lab) -> None:
    with contextlib.suppress(LabError):
        for host in lab.hosts():
            text = lab_host.tail(lab.paths.log(host, "fairwayd"), 8)
            print(f"\n--- {host}: the last of fairwayd's log\n{text}", file=sys.stderr)


def _suggest_commands(screen: Screen, name: str) -> None:
    screen.section("Your turn", "All of it is still running.")
    fairway = str(lab_host.program_folder() / "fairway")
    for arguments in (
        f'eval "$({fairway} lab env --name {name})"',
        f"{fairway} ui",
        f"{fairway} host ls",
        f"{fairway} ps shop",
        f"{fairway} logs shop/web",
        f"{fairway} exec -it shop/api.1 -- sh",
        f"{fairway} lab exec --name {name} host-1 -- nft list ruleset",
        f"{fairway} lab kill --name {name} host-2      # and: start, partition, heal",
        f"{fairway} lab down --name {name}             # take it all down",
    ):
        screen.command([arguments])
