"""Derives symptoms, the problems that only a host can see, from a sample of its usage. Pure.

A value just short of its threshold is reported too, marked `near`. That keeps a firing alert open but starts none,
which gives alerts hysteresis, even across restarts. A symptom keeps its previous message, so that changing figures do
not cause a report for each sample.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from daemon.agent.usage.samples import TaskSample, UsageSample, VolumeSample
from daemon.monitoring.health.topics.machine import HostFacts, host_findings, volume_findings
from proto.alerts_pb2 import ALERT_SEVERITY_CRITICAL, ALERT_SEVERITY_WARNING, AlertRule, Symptom
from proto.doctor_pb2 import FINDING_LEVEL_ERROR, Finding
from proto.process.fault_boundary import NO_BOUNDARY, FaultBoundary
from spec import alerts as names
from spec.formatting import advice_in, bytes_text

FREE_MARGIN = 0.8  # a disk is near its threshold if it would reach it with only this fraction of its free space
USAGE_MARGIN = 0.9  # usage is near its threshold from this fraction of it
PROCESSES_SHARE_MAX = 0.95  # fraction of pids_limit at which the limit counts as reached

RulesOf = Callable[[str], Sequence[AlertRule]]  # returns the alert rules for a service id


@dataclass(frozen=True)
class RuleInputs:
    """Holds the input of the rules.

    `facts` has what the sample lacks, and `others` has ready-made symptoms, to which no margin applies.
    """

    sample: UsageSample
    facts: HostFacts
    rules_of: RulesOf
    others: Sequence[Symptom] = ()
    boundary: FaultBoundary = NO_BOUNDARY


def symptoms_of(inputs: RuleInputs, previous: Iterable[Symptom]) -> list[Symptom]:
    """Returns one symptom for each rule and subject, the most important first."""
    symptoms = _by_key(_evaluate(inputs, margin=False))
    for key, near in _by_key(_evaluate(inputs, margin=True)).items():
        symptoms.setdefault(key, Symptom(alert=near.alert, subject_id=near.subject_id, near=True))
    for old in previous:
        new = symptoms.get(key := (old.subject_id, old.alert))
        is_unchanged = new is not None and (new.near, new.severity, new.task_id) == (
            old.near,
            old.severity,
            old.task_id,
        )
        if is_unchanged:
            symptoms[key] = old
    return [symptoms[key] for key in sorted(symptoms, key=lambda key: (symptoms[key].near, key))][: names.SYMPTOMS_MAX]


def _by_key(symptoms: Iterable[Symptom]) -> dict[tuple[str, str], Symptom]:
    ranked = sorted(symptoms, key=lambda symptom: (not symptom.near, symptom.severity, symptom.task_id))
    return {(symptom.subject_id, symptom.alert): symptom for symptom in ranked}


def _evaluate(inputs: RuleInputs, margin: bool) -> Iterator[Symptom]:
    """Yields the symptoms. With `margin`, values that are only near their threshold count too."""
    yield from inputs.others
    free_factor = FREE_MARGIN if margin else 1.0
    disks = [
        replace(disk, free_bytes=int(disk.free_bytes * free_factor), free_inodes=int(disk.free_inodes * free_factor))
        for disk in inputs.sample.host.disks
    ]
    for finding in host_findings(replace(inputs.facts, disks=disks)):
        if finding.problem:
            yield _symptom(finding)
    for volume in inputs.sample.volumes:
        used_bytes = volume.size_bytes - int((volume.size_bytes - volume.used_bytes) * free_factor)
        adjusted_volume = replace(volume, used_bytes=used_bytes, free_inodes=int(volume.free_inodes * free_factor))
        if volume.read_only:
            yield _read_only(volume)
        yield from map(_symptom, volume_findings(adjusted_volume))
    for task in inputs.sample.tasks:
        if task.counters.processes >= (USAGE_MARGIN if margin else 1.0) * PROCESSES_SHARE_MAX * task.processes_max > 0:
            yield _process_limit(task)
        for rule in inputs.rules_of(task.service_id):
            if reason := inputs.boundary.run(
                task.service_id, _format_excess, task, rule, USAGE_MARGIN if margin else 1.0
            ):
                slot = task.slot
                yield Symptom(
                    alert=rule.name,
                    subject_id=task.service_id,
                    task_id=task.task_id,
                    reason=f"{slot.service}.{slot.slot} uses {reason}",
                    advice=advice_in(slot.tenant, f"see `fairway stats {slot.app}/{slot.service} --since 1h`"),
                )


def _read_only(volume: VolumeSample) -> Symptom:
    return Symptom(
        alert=names.VOLUME_READ_ONLY,
        subject_id=volume.volume_id,
        severity=ALERT_SEVERITY_CRITICAL,
        reason="its file system has become read-only, as happens after errors of the disk",
        advice="see `dmesg` on its host; to mount it anew, scale its service to 0 for a moment",
    )


def _process_limit(task: TaskSample) -> Symptom:
    slot = task.slot
    used = f"{task.counters.processes} of the {task.processes_max} processes and threads"
    return Symptom(
        alert=names.LIMIT_REACHED,
        subject_id=task.service_id,
        task_id=task.task_id,
        reason=f"{slot.service}.{slot.slot} has {used} that it may have",
        advice=advice_in(slot.tenant, f"raise `pids_limit`, or find the leak: `fairway top {slot.app}/{slot.service}`"),
    )


def _symptom(finding: Finding) -> Symptom:
    severity = ALERT_SEVERITY_CRITICAL if finding.level == FINDING_LEVEL_ERROR else ALERT_SEVERITY_WARNING
    return Symptom(
        alert=finding.problem,
        subject_id=finding.volume_id,
        severity=severity,
        reason=finding.message,
        advice=finding.advice,
    )


def _format_excess(task: TaskSample, rule: AlertRule, fraction: float) -> str:
    """Describes the task's usage if it reaches `fraction` of the rule's threshold; otherwise returns ""."""
    used_bytes = task.counters.memory_unreclaimable_bytes
    limit_bytes = task.counters.memory_limit_bytes
    if rule.cpu_percent and task.rates is not None:
        percent = 100 * task.rates.cpu_cores / (task.cpu_limit_cores or 1)
        if percent >= fraction * rule.cpu_percent:
            reference = "its CPU limit" if task.cpu_limit_cores else "a core"
            return f"{percent:.0f}% of {reference}; the threshold is {rule.cpu_percent}%"
    if rule.memory_percent and limit_bytes and 100 * used_bytes >= fraction * rule.memory_percent * limit_bytes:
        used = f"{used_bytes / limit_bytes:.0%} of its memory limit of {bytes_text(limit_bytes)}"
        return f"{used}; the threshold is {rule.memory_percent}%"
    if rule.memory_bytes and used_bytes >= fraction * rule.memory_bytes:
        return f"{bytes_text(used_bytes)} of memory; the threshold is {bytes_text(rule.memory_bytes)}"
    return ""
