"""Builds the note that the cluster is a rehearsal. Pure."""

from __future__ import annotations

from daemon.monitoring.doctor.findings.builders import shown_note
from proto.doctor_pb2 import Finding
from spec.rehearsal import END_COMMAND, HELD_THINGS


def rehearsal_finding() -> Finding:
    message = f"this cluster is a rehearsal, and holds back {HELD_THINGS}"
    return shown_note("rehearsal", message, f"if it is to replace the original, turn that off and run `{END_COMMAND}`")
