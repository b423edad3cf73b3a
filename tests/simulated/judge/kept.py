"""With `on_disconnect: keep`, a host's silence replaces no task; and no other task starts twice (sites.md), unless
its host starts it without a leader and no other host has run its slot since (task-lifecycle.md)."""

from __future__ import annotations

from daemon.agent.disconnected.pinned import may_be_pinned
from daemon.state.task_spec import spec_of
from daemon.state.tasks import age_key, serving, wanted
from proto import objects_pb2 as objects
from raft.store import Store
from raft.watch import ChangeBatch
from spec.zones import stays_on_disconnect
from tests.simulated.judge.record import Life, Record, Rule, changed, name_of


class Kept:
    def __init__(self, record: Record) -> None:
        self._record = record
        self._served: set[str] = set()  # ids of tasks
        record.cluster.on_commit.append(self._committed)
        record.on_container.append(self._observed)

    def _committed(self, store: Store, batch: ChangeBatch) -> None:
        changes = list(changed(batch, objects.Task))
        self._served.update(task.meta.id for _, task in changes if task is not None and serving(task))
        earlier = {before.meta.id: before for before, _ in changes if before is not None}
        for before, task in changes:
            if (
                before
                and task
                and stays_on_disconnect(spec_of(task))
                and serving(before)
                and task.status.state == objects.TASK_STATE_LOST
            ):
                node = store.get(objects.Node, task.node_id)
                if node is not None and not node.cordons and wanted(task):
                    self._record.check(Rule.KEPT, task.absence.kept, f"{name_of(task)} is lost, and not kept")
        created = {task.meta.id: task for before, task in changes if before is None}
        for task in created.values():
            in_slot = (each for each in self._record.tasks_of(task.service_id) if each.slot == task.slot)
            had = [earlier.get(each.meta.id, each) for each in in_slot if each.meta.id not in created]
            had = list(filter(wanted, had))
            if len(had) == 1 and stays_on_disconnect(spec_of(had[0])) and had[0].absence.resumable:
                node = store.get(objects.Node, had[0].node_id)
                stays = node and node.state == objects.NODE_STATE_DOWN and not node.cordons
                self._record.check(Rule.KEPT, not stays, f"{name_of(task)} replaces the kept {name_of(had[0])}")

    def _observed(self, event: str, life: Life) -> None:
        if event == "started" and life.task.meta.id in self._served:
            may_restart = stays_on_disconnect(life.task.spec) or self._is_pinned(life)
            self._record.check(Rule.KEPT, may_restart, f"{life.name} starts a second time")

    def _is_pinned(self, life: Life) -> bool:
        task = life.task
        own = life.host.daemon.parts.view.item(f"task/{task.meta.id}")
        if own is None or own.task.status.state != objects.TASK_STATE_RUNNING or not may_be_pinned(task.spec):
            return False
        if self._record.cluster.node(life.host) is None:
            return True  # an operator has given its host up
        return not any(
            (each.task.service_id, each.task.slot) == (task.service_id, task.slot)
            and each.task.generation == task.generation
            and each.task.node_id != task.node_id
            and age_key(each.task) > age_key(task)
            for each in self._record.lives.values()
        )
