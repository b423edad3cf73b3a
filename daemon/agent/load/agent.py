"""Measures the tasks of services that are balanced or scaled by load. The leader derives weights and replica counts
from the results."""

from __future__ import annotations

from dataclasses import dataclass

import trio

from daemon.agent.load.scraping import Scraper, Source
from daemon.agent.reports import Reports
from daemon.agent.tasks.network_mode import address_within
from daemon.node.host.view import HostView
from net.errors import NetworkError
from net.tasks.inside import InsideTasks
from proto import objects_pb2 as objects
from proto.host_pb2 import TaskLoad
from proto.process import clock, ticker
from runtime.cgroups import Groups
from runtime.inside import usage

INTERVAL_S_MIN = 1.0
INTERVAL_S_MAX = 10.0  # a longer interval would let measurements expire
SHARE_MAX = 0.02  # fraction of a core for measuring, unless the interval would exceed INTERVAL_S_MAX
TASKS_MAX = 1_000  # measured on one host; the rest keep an average weight, and their load is unknown


@dataclass(frozen=True)
class _MeasuredTask:
    task_id: str
    process_id: int
    scale: objects.Autoscale  # its service's autoscaling settings; empty if there are none


class LoadAgent:
    """Reports task loads. It idles while no service of this host is balanced or scaled by load."""

    def __init__(self, view: HostView, reports: Reports, groups: Groups, inside: InsideTasks) -> None:
        self._view = view
        self._reports = reports
        self._cgroups = groups
        self._inside = inside
        self._cpu: dict[str, tuple[float, float]] = {}  # task id -> (time of the reading, total CPU seconds)
        self._scraper = Scraper(inside)
        self._has_services = trio.Event()  # set while a service is measured

    def changed(self) -> None:
        """Signals that the view's services have changed."""
        if self._services():
            self._has_services.set()
        elif self._has_services.is_set():
            self._has_services = trio.Event()

    async def run(self) -> None:
        """Measures until cancelled."""
        self.changed()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._scrape)
            while True:
                took_s = 0.0
                tasks = [
                    _MeasuredTask(task.meta.id, task.status.pid, frontend.autoscale) for task, frontend in self._tasks()
                ]
                loads: list[TaskLoad] = []
                if tasks:
                    loads, took_s = await trio.to_thread.run_sync(self._measure, tasks)
                for load in loads:
                    self._scraper.add_values_to(load)
                self._reports.loads(loads)
                await self._has_services.wait()
                sleep = trio.sleep if tasks else ticker.sleep  # a rate is measured over a whole interval
                await sleep(min(max(INTERVAL_S_MIN, took_s / SHARE_MAX), INTERVAL_S_MAX))

    async def _scrape(self) -> None:
        while True:
            await self._scraper.run_once(
                Source(task.meta.id, task.status.pid, address_within(task), frontend.scraped)
                for task, frontend in self._tasks()
                if frontend.scraped
            )
            self._reports.faults(self._scraper.boundary.planner, self._scraper.boundary.faults)
            await self._has_services.wait()
            await (trio.sleep if self._tasks() else ticker.sleep)(INTERVAL_S_MIN)

    def _services(self) -> dict[str, objects.Frontend]:
        return {
            item.frontend.service_id: item.frontend
            for _, item in self._view.items_of("frontend")
            if item.frontend.HasField("autoscale")
            or item.frontend.scraped
            or item.frontend.balance.policy == objects.BALANCE_POLICY_LEAST_LOADED
        }

    def _tasks(self) -> list[tuple[objects.Task, objects.Frontend]]:
        """Returns the tasks to measure, each with its service's balancing and scaling settings (`Frontend`)."""
        services = self._services()
        if not services:
            return []
        running = [
            (task, services[task.service_id])
            for task in self._view.tasks
            if task.service_id in services and task.status.state == objects.TASK_STATE_RUNNING and task.status.pid
        ]
        return running[:TASKS_MAX]

    def _measure(self, tasks: list[_MeasuredTask]) -> tuple[list[TaskLoad], float]:
        """Returns the loads, and the CPU seconds that measuring took."""
        began_s = clock.thread_cpu_s()
        loads = []
        previous_cpu = self._cpu
        self._cpu = {}
        for task in tasks:
            now_s = clock.monotonic_s()
            connections = self._inside.socket_count(task.process_id)
            if connections is None:
                continue
            load = TaskLoad(task_id=task.task_id, connections=connections)
            if cpu_s := usage.cpu_ns(self._cgroups, task.task_id) / 1e9:
                self._cpu[task.task_id] = (now_s, cpu_s)
                since_s, used_s = previous_cpu.get(task.task_id, (now_s, cpu_s))
                if now_s > since_s:
                    load.cpu_millis = max(round(1000 * (cpu_s - used_s) / (now_s - since_s)), 0)
                    load.cpu_known = True
            _measure_for_autoscaling(task, self._cgroups, self._inside, load)
            loads.append(load)
        return loads, clock.thread_cpu_s() - began_s


def _measure_for_autoscaling(task: _MeasuredTask, groups: Groups, inside: InsideTasks, load: TaskLoad) -> None:
    """Adds the measurements that are more expensive and that only autoscaling needs."""
    if task.scale.memory_percent:
        load.memory_bytes = usage.memory_bytes(groups, task.task_id)
    if task.scale.connections:
        try:
            with inside.sockets_blocking(task.process_id) as sockets:
                load.clients = sockets.client_count()
                load.clients_known = True
        except (NetworkError, OSError):
            pass  # the task has ended, or the kernel does not report its sockets
