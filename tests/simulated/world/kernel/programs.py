"""Maintenance programs on a simulated host. The real `Programs` keeps the records; supervisor and shell are fakes."""

from __future__ import annotations

import fcntl
import json
import re
import shlex
import signal
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from daemon.operations.maintenance.programs import INSTALLER, SHELL, Programs
from daemon.operations.maintenance.supervisor import ENDED, LOCK, NOT_FOUND, OUTPUT, STARTED

if TYPE_CHECKING:
    from tests.simulated.world.host import Host

START_S = (0.005, 0.05)
SHUTDOWN_S = (0.2, 1.0)  # from `reboot` to the daemon's SIGTERM
STOP_S_MAX = 90.0  # then the daemon is killed


class SimulatedPrograms(Programs):
    def __init__(self, host: Host) -> None:
        super().__init__(host.config.host.state_folder, host.config.host.run_folder)
        self._host = host

    def _supervise(self, name: str, order_file: Path, record: Path) -> None:
        self._host.kernel.shell.supervise(json.loads(order_file.read_text()))

    def _boot_id(self) -> str:
        return f"boot {self._host.boots}"


class Shell:
    """Runs commands that are separated by ";" or lines: `echo`, `sleep`, `exit`, `true`, `false`, `reboot`, `patch` for
    the installer of updates, and those that a test adds to `commands`, which take arguments and return an exit status.
    It expands $VARIABLES."""

    def __init__(self, host: Host) -> None:
        self.commands: dict[str, Callable[..., int]] = {"true": lambda: 0, "false": lambda: 1, "reboot": self.reboot}
        self.commands["patch"] = lambda: host.kernel.system.packages.install()
        self.history: list[str] = []  # every program that was started
        self.boot_s = 20.0  # without power, during a reboot
        self.running: list[_Program] = []
        self._host = host
        host.on_power_cut.append(self._kill_all)

    def supervise(self, order: dict) -> None:
        argv = ["patch"] if tuple(order["argv"]) == INSTALLER else order["argv"]
        text = argv[2] if argv[:2] == [SHELL, "-c"] else argv[0] if len(argv) == 1 else Path(argv[-1]).read_text()
        self._host.note(f"runs {text!r}")
        self.history.append(text)
        self.running.append(_Program(self._host, order, text))

    def reboot(self) -> int:
        """Returns at once. The daemon is stopped as systemd does it; then the power goes and returns."""
        host, boots = self._host, self._host.boots
        later = host.simulation.later

        def power_off() -> None:
            if host.powered and host.boots == boots:
                host.cut_power()
                later(self.boot_s, lambda: host.powered or host.boots != boots or host.power_on())

        def stop() -> None:
            if host.powered and host.boots == boots:
                host.kernel.system.shutting_down = True
                later(STOP_S_MAX if host.daemon_runs else 0, power_off)
                host.process.at_exit(lambda: later(0, power_off))
                host.stop_daemon()

        host.note("reboots")
        later(host.kernel.random.uniform(*SHUTDOWN_S), stop)
        return 0

    def _kill_all(self) -> None:
        while self.running:
            self.running.pop().lock.close()


class _Program:
    def __init__(self, host: Host, order: dict, text: str) -> None:
        self._host, self._order, self._record = host, order, Path(order["record"])
        self.lock = self._record.with_suffix(LOCK).open("w")
        fcntl.flock(self.lock, fcntl.LOCK_EX)
        host.new_process("supervisor").at_exit(self.lock.close)
        self._record.with_suffix(STARTED).write_text(order["boot"])
        self._stops_at_error = "-e" in order["argv"]
        self.continue_with(text)
        host.simulation.later(host.kernel.random.uniform(*START_S), self._continue)
        host.simulation.later(order["timeout_s"], lambda: self._end(-signal.SIGTERM, timed_out=True))

    def continue_with(self, text: str) -> None:
        """Replaces the commands that are still to run."""
        text = re.sub(r"\$(\w+)", lambda found: self._order["environment"].get(found[1], ""), text)
        self._commands = [words for each in re.split("[;\n]", text) if (words := shlex.split(each, comments=True))]

    def _continue(self) -> None:
        status, known = 0, self._host.kernel.shell.commands
        while self._commands and not self.lock.closed and not (status and self._stops_at_error):
            name, *arguments = self._commands.pop(0)
            if name == "sleep":
                self._host.simulation.later(float(arguments[0]), self._continue)
                return
            if name == "exit":
                status, self._commands = int(arguments[0]) if arguments else status, []
            elif name == "echo":
                status = self._print(" ".join(arguments))
            elif name in known:
                status = known[name](*arguments)
            else:
                status = self._print(f"{SHELL}: 1: {name}: not found") or NOT_FOUND
        self._end(status)

    def _print(self, line: str) -> int:
        with self._record.with_name(OUTPUT).open("a") as file:
            file.write(line + "\n")
        return 0

    def _end(self, exit_code: int, timed_out: bool = False) -> None:
        if self.lock.closed:
            return
        for path in self._order["remove"]:
            Path(path).unlink(missing_ok=True)
        self._record.with_suffix(ENDED).write_text(json.dumps({"exit_code": exit_code, "timed_out": timed_out}))
        self.lock.close()
        self._host.kernel.shell.running.remove(self)
        self._host.note(f"the program ends with {exit_code}")
