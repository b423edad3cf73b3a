"""Builds the note that the cluster is a rehearsal. Pure."""

from __future__ import annotations

from daemon.monitoring.health.findings import Check, shown_note
from proto.doctor_pb2 import Finding
from spec.rehearsal import END_COMMAND, HELD_THINGS

_REHEARSAL = Check("rehearsal", why_no_problem="an operator has asked for it")


def rehearsal_finding() -> Finding:
    message = f"this cluster is a rehearsal, and holds back {HELD_THINGS}"
    return shown_note(_REHEARSAL, message, f"if it is to replace the original, turn that off and run `{END_COMMAND}`")
