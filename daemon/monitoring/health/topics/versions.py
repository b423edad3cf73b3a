"""Finds hosts that run different versions of Fairway. Pure."""

from __future__ import annotations

from daemon.monitoring.health.cluster_facts import Answer, ClusterFacts
from daemon.monitoring.health.findings import Check, format_list, warning
from proto.doctor_pb2 import Finding
from spec.pages import Page

VERSIONS = Check("versions", why_no_problem="they differ during every upgrade; one that stops raises maintenance-stuck")


def version_findings(facts: ClusterFacts) -> list[Finding]:
    versions: dict[str, list[str]] = {}
    for node in facts.nodes:
        answer = facts.answers.get(node.meta.id)
        version = answer.reply.fairway_version if isinstance(answer, Answer) else node.description.fairway_version
        if version:
            versions.setdefault(version, []).append(node.meta.name)
    if len(versions) < 2:
        return []
    summary = "; ".join(f"{version}: {format_list(sorted(hosts))}" for version, hosts in sorted(versions.items()))
    return [
        warning(VERSIONS, f"hosts run different versions of Fairway ({summary})", f"finish the upgrade: {Page.UPGRADE}")
    ]
