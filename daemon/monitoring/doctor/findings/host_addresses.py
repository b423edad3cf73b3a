"""Finds problems with a host's address. Pure.

These are a new address that the cluster refused, a clone of the machine that runs with the same identity, and a closed
UDP port.
"""

from __future__ import annotations

from collections.abc import Iterator

from daemon.leader.copies import copy_advice, copy_text, has_running_copy
from daemon.monitoring.doctor.findings.builders import error, warning
from proto import objects_pb2 as objects
from proto.doctor_pb2 import Finding


def host_address_findings(node: objects.Node) -> Iterator[Finding]:
    findings = []
    if node.refused_address and node.state != objects.NODE_STATE_DOWN:
        message = f"the host has moved to {node.refused_address}, but {node.refused_address_reason}; it gets no tasks"
        findings.append(error("hosts", message, "give it an address of its own, or set advertise_address in [host]"))
    if has_running_copy(node):
        findings.append(warning("hosts", copy_text(node), copy_advice(node.meta.name)))
    if port := node.network.closed_port:
        message = f"a change of the encryption waits, because probes do not reach UDP port {port} of the host"
        findings.append(warning("encryption", message, f"open UDP port {port} between all hosts"))
    for finding in findings:
        finding.where = node.meta.name
        yield finding
