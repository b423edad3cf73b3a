"""Making, stopping and forgetting single tasks: the only steps that the orchestrator's planners take. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from daemon.state.draft import Draft
from daemon.state.leases import leases_held_by
from daemon.state.services import zone_of_slot
from daemon.state.task_revisions import set_spec
from daemon.state.task_spec import spec_of
from daemon.state.tasks import age_key, alive, assigned, ended, gone, wanted
from proto import objects_pb2 as objects
from proto.rules.levels import DATA_LEVEL
from spec.zones import is_kept

HISTORY_PER_SLOT_MAX = 3
DESIRED_MESSAGE_CHARACTERS_MAX = 300
KEPT_WORDS = "; the task is kept, and may still be running there"


def create_task(
    draft: Draft,
    service: objects.Service,
    slot: int,
    *,
    like: objects.Task | None = None,
    not_before_unix_ms: int = 0,
    attempt: int = 0,
    message: str = "",
    run: int = 0,
    inherits: str = "",
) -> objects.Task:
    """A pending task for a slot: of the service as it is now, or the same again as `like`; of a job, for a run.
    `inherits`: whose volumes without a name it takes over, if it gets to their host."""
    task = objects.Task(
        app=service.app,
        service_id=service.meta.id,
        service=service.meta.name,
        slot=slot,
        generation=like.generation if like is not None else service.generation,
        image_digest=like.image_digest if like is not None else service.image_digest,
        desired=objects.DESIRED_STATE_RUNNING,
        status=objects.TaskStatus(state=objects.TASK_STATE_PENDING, message=message),
        not_before_unix_ms=not_before_unix_ms,
        attempt=attempt,
        run=run,
        inherits=inherits,
    )
    task.zone = zone_of_slot(service.spec, slot)
    task.meta.id = draft.new_id()
    task.meta.name = f"{service.meta.name}.{slot}"
    task.meta.tenant = service.meta.tenant
    task.meta.created_unix_ms = draft.now_unix_ms
    if (newest_unix_ms := draft.newest_task_unix_ms(service.meta.id)) > draft.now_unix_ms:
        task.order_unix_ms = newest_unix_ms + 1
    set_spec(draft, task, service, like)
    return draft.create(task)


def stop_task(draft: Draft, task: objects.Task, why: str) -> None:
    """The task is to end, or gives its slot to another if it has. A pending one is forgotten at once."""
    if not assigned(task):
        draft.delete(task)
    elif wanted(task):
        request_stop(draft.edit(task), why)


def stop_and_follow(draft: Draft, task: objects.Task, why: str, inherits: str = "") -> None:
    """Stops a task that cannot be replaced first. Its successor is of the same version."""
    stop_task(draft, task, why)
    service = draft.get(objects.Service, task.service_id)
    followed = any(map(alive, draft.tasks_of(task.service_id, (task.slot,))))
    if service is not None and not service.removing and not followed:
        like = None if task.generation == service.generation else task
        create_task(draft, service, task.slot, like=like, run=task.run, inherits=inherits)


def request_stop(task: objects.Task, why: str) -> None:
    """Changes `task` in place."""
    task.interrupted = not ended(task)
    task.desired = objects.DESIRED_STATE_STOPPED
    task.desired_message = why[:DESIRED_MESSAGE_CHARACTERS_MAX]


def lose_tasks_of_lost_hosts(draft: Draft, tasks: Sequence[objects.Task], nodes: Mapping[str, objects.Node]) -> None:
    """Tasks on a host that is down count as ended, though their containers may still run there; those of a
    host that was removed are gone for good."""
    for task in tasks:
        if draft.full:
            break
        if not assigned(task):
            continue
        node = nodes.get(task.node_id)
        if node is None:
            if not ended(task):
                mark_lost(draft.edit(task), "its host was removed from the cluster")
            release_task(draft, task)
        elif node.state == objects.NODE_STATE_DOWN and not ended(task) and not waits_for(task, node, draft.now_unix_ms):
            lose_with_host(draft.edit(task), node)


def waits_for(task: objects.Task, node: objects.Node, now_unix_ms: int) -> bool:
    """Whether the task is to start again on its own host, which is down, rather than elsewhere."""
    if is_kept(spec_of(task)) and task.status.state == objects.TASK_STATE_RUNNING:
        return False  # it waits for longer, and holds up nothing
    return wanted(task) and now_unix_ms < node.awaited_until_unix_ms


def lose_with_host(task: objects.Task, node: objects.Node, reachable: bool = False) -> None:
    """Changes `task` in place. `reachable`: the host answers, and only its daemon does not."""
    running = wanted(task) and task.status.state == objects.TASK_STATE_RUNNING
    if running and node.description.feature_level >= DATA_LEVEL:  # an older host would not report it again
        task.absence.CopyFrom(objects.Absence(resumable=True, was_ready=task.status.ready, reachable=reachable))
        task.absence.kept = is_kept(spec_of(task))
    mark_lost(task, f"host {node.meta.name} is down{KEPT_WORDS if task.absence.kept else ''}")


def mark_lost(task: objects.Task, why: str) -> None:
    """Changes `task` in place."""
    task.status.state = objects.TASK_STATE_LOST
    task.status.ready = False
    task.status.message = why


def release_task(draft: Draft, task: objects.Task) -> None:
    """Nothing of the task is left on any host: its address may be leased again."""
    if not task.address:
        return
    for lease in leases_held_by(draft.store, task.meta.id):
        draft.delete(lease)
    draft.edit(task).address = ""


def forget_tasks(draft: Draft, tasks: list[objects.Task], slots_kept: Collection[int]) -> None:
    """Deletes records of tasks that are over and gone, but for the last of each slot in `slots_kept`.

    Anonymous volumes go with the records of the tasks that had them last, so failed starts must not push those out.
    """
    keepers: dict[int, list[str]] = {}  # by slot: the last that ran, and the last that failed with them since
    for task in sorted((each for each in tasks if each.status.keeps_data and each.slot in slots_kept), key=age_key):
        keepers[task.slot] = [*([] if task.status.started_unix_ms else keepers.get(task.slot, [])[:1]), task.meta.id]
    over = [task for task in tasks if ended(task) and gone(task) and not wanted(task)]
    kept: dict[int, int] = {}
    for task in sorted(over, key=age_key, reverse=True):
        count = kept.get(task.slot, 0)
        if task.slot not in slots_kept or count >= HISTORY_PER_SLOT_MAX:
            if task.meta.id not in keepers.get(task.slot, ()):
                draft.delete(task)
        else:
            kept[task.slot] = count + 1
