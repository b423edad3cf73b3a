"""Gives the *verdict* on a change that a command waits for: its state, and that of each service, with reasons. Pure.

A deploy or an app's rollback succeeds or fails with its release, and only once the store says so. Any other change,
such as a restart, is judged like a release of its services that began when the command began to wait.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from daemon.node.errors import Kind, Refused
from daemon.state.lookup import find_services
from daemon.state.releases import current_release, services_of
from daemon.state.slots.dependencies import all_dependencies
from daemon.state.tasks.lifecycle import assigned, serving
from daemon.workloads.releases.conditions import apply_condition
from daemon.workloads.releases.outcome import Judge, is_rolled_back, settle_ms_of
from daemon.workloads.releases.plan import is_undecided
from daemon.workloads.releases.service_verdict import (
    Finding,
    examine,
    examine_leaving,
    examine_previous_version,
    examine_slot,
    recent_failures,
)
from proto.faults_pb2 import PlannerFault
from proto.objects_pb2 import App, Service, Task
from proto.releases_pb2 import Release
from proto.verdicts_pb2 import Verdict, VerdictRequest
from raft.store import Store
from spec.comparisons import promotion_remark
from spec.formatting import names_text
from spec.task_reasons import last_failure

GOING, DONE, FAILED = Verdict.STATE_GOING, Verdict.STATE_DONE, Verdict.STATE_FAILED
ROLLED_BACK, PAUSED = Verdict.STATE_ROLLED_BACK, Verdict.STATE_PAUSED


@dataclass(frozen=True)
class Judgement:
    verdict: Verdict
    due_app_id: str = ""  # set if the app's release may have an outcome now that is not stored yet
    wake_at_unix_ms: int | None = None  # when the verdict may change without a change in the store


def judge_change(
    store: Store, request: VerdictRequest, began_unix_ms: int, now_unix_ms: int, jumped_unix_ms: int
) -> Judgement:
    """`began_unix_ms` is when the command began to wait. Raises Refused if the caller sees no such app."""
    found = [
        service for service in find_services(store, "", request.app) if request.tenant in ("", service.meta.tenant)
    ]
    app = store.table(App).unique("name", (found[0].meta.tenant, request.app)) if found else None
    if app is None:
        raise Refused(f"there is no app {request.app!r}; `fairway ls` lists them", Kind.NOT_FOUND)
    services = {service.meta.name: service for service in found if service.meta.tenant == app.meta.tenant}
    return _Change(store, request, app, services, began_unix_ms, now_unix_ms, jumped_unix_ms).judgement()


@dataclass(frozen=True)
class _Change:
    store: Store
    request: VerdictRequest
    app: App
    services: Mapping[str, Service]  # all of the app, also those that are leaving
    began_unix_ms: int
    now_unix_ms: int
    jumped_unix_ms: int

    def judgement(self) -> Judgement:
        if (interference := self._interference()) is not None:
            return Judgement(interference)
        findings = sorted(self._findings(), key=lambda finding: finding.name)
        is_due = self._is_release_due(findings)
        if self._release.state == Release.STATE_GOING:
            for finding in findings:  # a failure counts once it is stored, since the release's rollback goes with it
                if finding.name in self._of_release and finding.state in (FAILED, ROLLED_BACK):
                    finding.verdict.state = GOING
        verdict = self._conclude_by_conditions(findings) if self.request.until else self._conclude(findings)
        for finding in findings:
            self._add(verdict, finding)
        is_due |= verdict.state != GOING
        return Judgement(
            verdict,
            self.app.meta.id if is_due and is_undecided(current_release(self.store, self.app)) else "",
            min((max(finding.due_unix_ms) for finding in findings if finding.due_unix_ms), default=None),
        )

    @cached_property
    def _release(self) -> Release:
        """Returns the change's release, which has no state if the change has none. A deleted one is unfinished."""
        if not self.request.release:
            return Release()
        key = (self.app.meta.tenant, self.app.meta.name, str(self.request.release))
        return self.store.table(Release).unique("name", key) or Release(state=Release.STATE_UNFINISHED)

    @cached_property
    def _of_release(self) -> frozenset[str]:
        """Returns the services on which the release's outcome still depends."""
        return frozenset(self._release.changed if is_undecided(self._release) else ())

    @cached_property
    def _changed(self) -> frozenset[str]:
        return frozenset(self.request.changed)

    @property
    def _has_worked(self) -> bool:
        return self.request.release_was_going and self._release.state == Release.STATE_DONE

    # What others have done meanwhile.

    def _interference(self) -> Verdict | None:
        """Returns the verdict if somebody else, or an automatic rollback, has changed what the command waits for."""
        request, release = self.request, self._release
        newer = sorted(name for name, each in self.services.items() if each.deployed > request.app_generation > 0)
        if release.state == Release.STATE_FAILED and (newer or self.app.release != release.number):
            tasks = (task for name in release.changed for task in self._tasks_in_release(name))
            return Verdict(state=FAILED, reason=release.message, cause=last_failure(tasks))
        if newer and self._has_worked:
            return Verdict(state=DONE, reason="another deploy has followed it")
        if newer:
            reason = (
                f"another deploy of {request.app} has changed {', '.join(newer)} in the meantime; that one continues"
            )
            return Verdict(state=Verdict.STATE_OVERTAKEN, reason=reason)
        present = {name: service for name, service in self.services.items() if not service.removing}
        if (removed := sorted(set(request.services) - present.keys())) or not present:
            subject = ", ".join(removed) if present else f"app {request.app}"
            return Verdict(state=Verdict.STATE_REMOVED, reason=f"{subject} was removed meanwhile")
        if toggled := sorted(name for name in request.services if present[name].stopped != request.stops):
            reason = f"somebody has {'started' if request.stops else 'stopped'} {', '.join(toggled)} meanwhile"
            return Verdict(state=Verdict.STATE_OVERTAKEN, reason=reason)
        if release.state == Release.STATE_UNFINISHED:
            return Verdict(state=Verdict.STATE_OVERTAKEN, reason=f"{request.app} was changed in the meantime")
        return None

    def _tasks_in_release(self, name: str) -> list[Task]:
        recorded = self._release.services[name]
        tasks = self.store.table(Task).by("service", recorded.service_id)
        return [task for task in tasks if task.generation == recorded.generation]

    # The services.

    def _findings(self) -> Iterator[Finding]:
        """Yields the findings on the awaited services, and on the failed dependencies that hold one of them back."""
        names = {*(self.request.until or (*self.request.services, *self._of_release))} & self.services.keys()
        if self.request.whole_app and not self.request.until:  # a task of `fairway run` belongs to no release
            names.update(name for name, each in self.services.items() if each.removing or not each.spec.job.once)
        queue, seen = sorted(names), set(names)
        while queue:
            finding = self._examine(self.services[queue.pop()])
            if finding.name in names or finding.state == FAILED:
                yield finding
            further = sorted((_awaited_dependencies(finding) & self.services.keys()) - seen)
            queue += further
            seen.update(further)

    def _examine(self, service: Service) -> Finding:
        name = service.meta.name
        judge = self._judge_of(name)
        if service.removing or (service.transition.retiring and self.request.whole_app):
            return examine_leaving(service, judge.tasks_of(service))
        if self.request.task:
            return examine_slot(judge, service, self.request.task)
        may_be_held_back = self.request.starts and current_release(self.store, self.app).state == Release.STATE_FAILED
        if may_be_held_back and (finding := examine_previous_version(judge, service)) is not None:
            return finding
        if name in self._of_release:
            generation = self._release.services[name].generation
        else:
            generation = (
                service.generation if self.request.release else self.request.generations.get(name, service.generation)
            )
        return examine(judge, service, is_rolled_back=is_rolled_back(service, generation))

    def _judge_of(self, name: str) -> Judge:
        if name in self._of_release:
            return self._release_judge
        has_settled = self._has_worked and name in self._release.changed
        return self._command_judge if name in self._changed and not has_settled else self._bystander_judge

    @cached_property
    def _release_judge(self) -> Judge:
        services = services_of(self.store, self.app)
        judge = Judge(self.store, services, self._release, self.now_unix_ms, True, jumped_unix_ms=self.jumped_unix_ms)
        # A release that had failed before the command gets new tries and time limits.
        return judge if self.request.release_was_going else replace(judge, since_unix_ms=self.began_unix_ms)

    @cached_property
    def _command_judge(self) -> Judge:
        """Returns the judge of the services that the command has changed outside a release."""
        current = current_release(self.store, self.app)
        if self.request.HasField("settle_ms"):
            settle_ms: int | None = self.request.settle_ms
        else:  # such as the promotion of a canary, which must not end before its release does
            settle_ms = settle_ms_of(current) if current.state == Release.STATE_GOING else None
        return Judge(
            self.store,
            services_of(self.store, self.app),
            Release(state=Release.STATE_GOING, settle_ms=settle_ms),
            self.now_unix_ms,
            settle=True,
            since_unix_ms=self.began_unix_ms,
            awaits_steps=False,
            jumped_unix_ms=self.jumped_unix_ms,
        )

    @cached_property
    def _bystander_judge(self) -> Judge:
        return replace(self._command_judge, settle=False)

    def _is_release_due(self, findings: Sequence[Finding]) -> bool:
        own = [finding for finding in findings if finding.name in self._of_release]
        has_failure = any(finding.is_rolled_back or finding.outcome.state == Release.STATE_FAILED for finding in own)
        is_finished = all(finding.outcome.state == Release.STATE_DONE for finding in own)
        return is_undecided(self._release) and (has_failure or is_finished)

    def _add(self, verdict: Verdict, finding: Finding) -> None:
        added = verdict.services.add()
        added.CopyFrom(finding.verdict)
        if finding.name in self._changed:
            added.failures.extend(recent_failures(finding.service, self._tasks(finding.service)))
        rollout = finding.service.rollout
        began_unix_ms = self._release.meta.created_unix_ms if self.request.release_was_going else self.began_unix_ms
        if verdict.state == DONE and rollout.ended_unix_ms >= began_unix_ms and (remark := promotion_remark(rollout)):
            verdict.warnings.append(f"{finding.name} was {remark}")
        if verdict.state == GOING and finding.state == DONE and finding.unstable_summary:
            added.state, added.summary = GOING, finding.unstable_summary  # or each run of a crash loop would be "ready"

    def _tasks(self, service: Service) -> Sequence[Task]:
        return self._bystander_judge.tasks_of(service)

    # The change as a whole.

    def _conclude(self, findings: Sequence[Finding]) -> Verdict:
        """A failure ends the wait at once if it is the change's own, or holds another service back."""
        halted = [finding for finding in findings if finding.state not in (GOING, DONE)]
        for finding in findings if halted else ():
            if finding.service.transition.retiring and finding.only_leftovers:  # it stays, since the release stops
                finding.verdict.state = DONE
        going = [finding for finding in findings if finding.state == GOING]
        vital = self._changed.union(self._of_release, *map(_awaited_dependencies, going))
        if fatal := [finding for finding in halted if finding.state == FAILED and finding.name in vital]:
            return self._halt(fatal[0], findings)
        worst = min(halted, key=lambda finding: (FAILED, ROLLED_BACK, PAUSED).index(finding.state), default=None)
        if any(finding.is_rolled_back for finding in findings):  # the other services may still finish
            if worst is not None and all(finding.waits_for_dependency for finding in going):
                return self._halt(worst, findings)
        elif self._release.state == Release.STATE_FAILED and not self._may_recover(findings):
            return Verdict(state=FAILED, reason=self._release.message)
        elif worst is not None and not going:
            return self._halt(worst, findings)
        if going or is_undecided(self._release):
            return self._unfinished(going, has_halted=bool(halted))
        return Verdict(state=DONE)

    def _conclude_by_conditions(self, findings: Sequence[Finding]) -> Verdict:
        """A service that another one still waits for must do more than start, so its failure counts."""
        awaited = set[str]().union(*map(_awaited_dependencies, findings))
        for finding in findings:
            if finding.name in self.request.until and not (finding.name in awaited and finding.state == FAILED):
                apply_condition(self._judge_of(finding.name), finding, self.request.until[finding.name])
        if halted := [finding for finding in findings if finding.state not in (GOING, DONE)]:
            return self._halt(halted[0], findings)
        going = [finding for finding in findings if finding.state == GOING]
        return self._unfinished(going, has_halted=True) if going else Verdict(state=DONE)

    def _may_recover(self, findings: Sequence[Finding]) -> bool:
        """Returns whether the command waits for a release that had failed before it. A stopped service stays failed."""
        is_stopped = any(finding.service.stopped for finding in findings if finding.name in self._of_release)
        return not (self.request.release_was_going or is_stopped)

    def _unfinished(self, going: Sequence[Finding], *, has_halted: bool) -> Verdict:
        subjects = {f"{self.request.app}/{finding.name}" for finding in going}
        verdict = Verdict(
            blocked=any(
                fault.blocking and (fault.subject in subjects or fault.subject_kind != "service")
                for fault in self.store.table(PlannerFault)
                if fault.app == self.request.app and (self.request.whole_app or fault.subject in subjects)
            )
        )
        if has_halted:
            return verdict
        if self._has_worked and all(finding.only_leftovers for finding in going):
            verdict.good_enough, verdict.reason = True, "old tasks are still stopping"
        elif self._release.state == Release.STATE_GOING and not self._release.roll_back_on_failure:
            # The wait for a step must not fail a script that deploys a worker with a short timeout.
            verdict.good_enough = all(finding.only_step for finding in going)
        return verdict

    def _halt(self, finding: Finding, findings: Sequence[Finding]) -> Verdict:
        """Returns the verdict on a change that ends because of this service."""
        name, reasons = finding.name, "; ".join(finding.verdict.reasons)
        if finding.state == PAUSED:
            return Verdict(state=PAUSED, reason=f"{name}: {reasons or 'paused'}{self._earlier_change_note(name)}")
        cause = last_failure(self._tasks(finding.service))
        if finding.state == ROLLED_BACK:
            return Verdict(
                state=ROLLED_BACK, reason=f"{name} was rolled back: {reasons or 'by an operator'}", cause=cause
            )
        notes = self._dependants_note(name, findings) + self._earlier_change_note(name)
        return Verdict(
            state=FAILED,
            reason=f"{name}: {reasons}{notes}; see: fairway logs {self.request.app}/{name}",
            cause=cause,
            unrelated=self._release.state in (Release.STATE_GOING, Release.STATE_DONE),
        )

    def _earlier_change_note(self, name: str) -> str:
        if name not in self._of_release or self.request.whole_app or name in self.request.services:
            return ""
        return f"; release {self._release.number} includes {name}, which an earlier deploy changed"

    def _dependants_note(self, name: str, findings: Sequence[Finding]) -> str:
        """Says what happens to the services that depend on the failed one, and have not started their version."""
        keeping: list[str] = []
        idle: list[str] = []
        for service in (finding.service for finding in findings):
            tasks = self._tasks(service)
            if any(dependency.service == name for dependency in all_dependencies(service)) and not any(
                assigned(task) and task.generation == service.generation for task in tasks
            ):
                (keeping if any(map(serving, tasks)) else idle).append(service.meta.name)
        return "".join(
            f"; {names_text(names, 'services')} {one if len(names) == 1 else several} {rest}"
            for names, one, several, rest in (
                (keeping, "keeps", "keep", "the previous version"),
                (idle, "is", "are", "not started"),
            )
            if names
        )


def _awaited_dependencies(finding: Finding) -> set[str]:
    dependencies = all_dependencies(finding.service) if finding.waits_for_dependency else ()
    return {dependency.service for dependency in dependencies}
