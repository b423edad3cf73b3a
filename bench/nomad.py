"""Runs one Nomad agent from conda-forge, as server and client, beside Debian's docker.io in their own namespaces.

Nomad gets fair conditions: its state is on disk, the image is local, tasks have no ports or services, and they are
counted through its API. The host has only loopback, and the agent looks for no cloud, Consul or update.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.dockerd import POLL_SECONDS, START_SECONDS_MAX, Dockerd
from bench.fairway_side import IMAGE
from bench.programs import output_of, wait
from lab import cgroups, conda_programs
from lab.layout import LabError
from lab.oci_archive import RootFilesystem
from net.netlink.namespaces import within_namespace

NOTE = "Nomad: conda-forge's, one agent as server and client, with Debian's docker.io on its default bridge."
API_PORT = 4646
CGROUPS = ("nomad", "nomad.slice")  # with cgroup v1 and v2; `cgroup_parent` does not move them
_CONFIGURATION = """data_dir = "{folder}/nomad"
bind_addr = "127.0.0.1"
log_level = "warn"
disable_update_check = true
advertise {{
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}}
server {{
  enabled = true
  bootstrap_expect = 1
}}
client {{
  enabled = true
  network_interface = "lo"
  cpu_total_compute = 1000000
  options = {{ "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault" }}
}}
consul {{
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}}
plugin "docker" {{
  config {{
    endpoint = "unix://{socket}"
    gc {{ image = false }}
  }}
}}
"""


class Nomad(Dockerd):
    """Runs a dockerd and a Nomad agent until the `with` block ends. `image_changes` are Dockerfile instructions."""

    def __init__(self, root: RootFilesystem, *image_changes: str) -> None:
        self._program = str(conda_programs.fetch_program("nomad"))
        super().__init__()
        self._root = root
        self._image_changes = image_changes
        self._own_cgroups = [
            name for name in CGROUPS if not any((top / name).exists() for top in cgroups.hierarchies())
        ]
        self._agent: subprocess.Popen[bytes] | None = None
        self._rounds: dict[str, list[str]] = {}  # of each job, by its version

    def _start(self) -> None:
        super()._start()
        self.import_image(self._root, *self._image_changes)
        configuration = self.folder / "nomad.hcl"
        configuration.write_text(_CONFIGURATION.format(folder=self.folder, socket=self.socket))
        enter = ["nsenter", "--target", str(self.first_process.pid), "--net", "--mount", "--uts", "--ipc", "--pid"]
        log = self.folder / "nomad.log"
        with log.open("wb") as output:
            self._agent = agent = subprocess.Popen(
                [*enter, self._program, "agent", "-config", str(configuration)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=self.environment,
                start_new_session=True,
            )
        with contextlib.suppress(LabError):
            wait(lambda: agent.poll() is not None or self._takes_tasks(), "", START_SECONDS_MAX, POLL_SECONDS)
        if not self._takes_tasks():
            raise LabError(f"Nomad takes no tasks: {log.read_text(errors='replace')[-2000:]}")

    def _power_off(self) -> list[str]:
        leftover_cgroups = super()._power_off()
        if self._agent is not None:
            self._agent.wait()
        return [*leftover_cgroups, *(left for name in self._own_cgroups for left in cgroups.remove(f"/{name}"))]

    @property
    def _network(self) -> Path:
        return Path(f"/proc/{self.first_process.pid}/ns/net")

    def _takes_tasks(self) -> bool:
        try:
            nodes = self._ask("/v1/nodes")
        except (OSError, LabError):  # it does not listen yet, or has no leader
            return False
        return any(node["Status"] == "ready" and node["Drivers"].get("docker", {}).get("Healthy") for node in nodes)

    def _ask(self, path: str) -> Any:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", API_PORT, timeout=30)) as connection:
            within_namespace(self._network, connection.connect)
            connection.request("GET", path)
            response = connection.getresponse()
            body = response.read()
        if response.status != http.client.OK:
            raise LabError(f"Nomad answers {path} with {response.status}: {body.decode(errors='replace')}")
        return json.loads(body)

    def nomad(self, *arguments: str) -> str:
        """Runs Nomad's command line. Raises LabError with its output if it fails."""
        argv = ["nsenter", f"--net={self._network}", self._program, *arguments]
        return output_of(argv, f"`nomad {' '.join(arguments)}`", self.environment)

    def create(self, name: str, count: int, command: list[str]) -> None:
        """Runs `nomad job run`, and returns as soon as the job is registered."""
        self.roll(name, count, command, "", 1, "stop-first")

    def roll(self, name: str, count: int, command: list[str], round: str, parallelism: int, order: str) -> None:
        """Registers a version of the job, whose tasks have `round` (a version tag) in their environment."""
        if order != "stop-first":
            raise LabError("Nomad starts new tasks first only as canaries")
        task = {
            "Name": "task",
            "Driver": "docker",
            "Config": {"image": IMAGE, "command": command[0], "args": command[1:]},
            "Env": {"ROUND": round},
            "KillSignal": "SIGKILL",
            "Resources": {"CPU": 100, "MemoryMB": 64},
        }
        update = {"MaxParallel": parallelism, "HealthCheck": "task_states", "MinHealthyTime": 0}
        group = {"Name": "tasks", "Count": count, "Update": update, "Tasks": [task]}
        file = self.folder / f"{name}.json"
        file.write_text(json.dumps({"Job": {"ID": name, "Type": "service", "TaskGroups": [group]}}))
        self.nomad("job", "run", "-detach", "-json", str(file))
        self._rounds.setdefault(name, []).append(round)

    def rounds_running(self, name: str) -> dict[str, int]:
        """Counts the job's running allocations by round, as the server reports them."""
        running = (each for each in self._ask(f"/v1/job/{name}/allocations") if each["ClientStatus"] == "running")
        return dict(Counter(self._rounds[name][each["JobVersion"]] for each in running))

    def running_count(self, name: str) -> int:
        return sum(self.rounds_running(name).values())

    def healthy_count(self) -> int:
        """Counts the containers that pass the image's health check. Without Consul, Nomad runs no command as one."""
        return len(self.get('/containers/json?filters={"health":["healthy"]}'))

    def logs(self) -> Iterator[Path]:
        return self.folder.glob("nomad/alloc/*/alloc/logs/task.stdout.*")

    def remove(self, name: str) -> None:
        """Removes the job, and waits until its containers are gone."""
        self.nomad("job", "stop", "-detach", "-purge", name)
        del self._rounds[name]
        self.wait_removed(name)

    def daemon_pids(self) -> dict[str, list[int]]:
        """Counts the agent as "dockerd", and the two processes that it starts for each task's log as "shims"."""
        pids = super().daemon_pids()
        for pid in pids.pop("nomad", ()):
            with contextlib.suppress(OSError):  # it has ended
                is_agent = b"\0agent\0" in Path(f"/proc/{pid}/cmdline").read_bytes()
                pids["dockerd" if is_agent else "shims"].append(pid)
        return pids
