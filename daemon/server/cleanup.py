"""Implements `fairwayd --clean`, which stops the tasks and removes the network of a host whose daemon is stopped.

State and data stay, so that a daemon that starts again finds its cluster.
"""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path

import trio

from daemon.agent.volumes.disks import holds_of, unmount_all
from daemon.network.ingress.agent import remove_proxy
from daemon.node.config.sections import Config
from daemon.node.config.settings import proxy_settings, runtime_settings
from daemon.node.process.instance_lock import lock_instance
from daemon.node.process.systemd import DescriptorStore
from net.network import Network
from runtime.errors import RuntimeFailure
from runtime.oci.mount_trees import unmount
from runtime.runtime import Runtime

log = logging.getLogger(__name__)

CONTAINERD_S_MAX = 10.0
GRACE_MS = 10_000


async def clean(config: Config) -> None:
    """Cleans up the host. Raises Refused while a daemon runs, and NetworkError if part of the network remains."""
    with lock_instance(config.host.run_folder):
        async with trio.open_nursery() as nursery:
            runtime = Runtime(runtime_settings(config), DescriptorStore())
            await nursery.start(runtime.run)
            with trio.move_on_after(CONTAINERD_S_MAX) as waiting:
                await runtime.wait_healthy()
            if waiting.cancelled_caught:
                log.error("containerd does not answer: containers of tasks, if there are any, stay: %s", runtime.error)
            else:
                await _end_containers(runtime)
                await unmount_all(holds_of(config))
            nursery.cancel_scope.cancel()
        await trio.to_thread.run_sync(remove_proxy, proxy_settings(config))
        network = Network(config.host.state_folder, config.host.run_folder, config.network.interface_prefix)
        await network.remove()
        await trio.to_thread.run_sync(partial(_unmount, config.host.run_folder))


async def _end_containers(runtime: Runtime) -> None:
    async def end(container_id: str) -> None:
        try:
            await runtime.stop(container_id, "", GRACE_MS)
        except RuntimeFailure as error:
            log.info("container %s: %s", container_id, error)  # it had ended, or never begun
        await runtime.delete(container_id)

    async with trio.open_nursery() as nursery:
        for container in await runtime.list():
            nursery.start_soon(end, container.id)
    await runtime.layers.release_all()


def _unmount(run_folder: Path) -> None:
    """Unmounts everything below the folder, such as the tmpfs for secrets, deepest first (proc_pid_mountinfo(5))."""
    prefix = f"{run_folder}/"
    places = [line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()]
    for place in sorted(filter(lambda each: each.startswith(prefix), places), key=len, reverse=True):
        unmount(Path(place))
