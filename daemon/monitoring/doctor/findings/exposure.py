"""Says what the cluster leaves open. These are choices, so they do not change the exit status. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.monitoring.doctor.findings.builders import shown_note
from daemon.state.exposure import ENCRYPT_ADVICE, hosts_in_the_clear
from daemon.state.permissions import is_strict
from proto.doctor_pb2 import Finding
from raft.store import Store
from spec.formatting import names_text


def exposure_findings(store: Store) -> Iterator[Finding]:
    if names := hosts_in_the_clear(store):
        message = f"tasks' traffic is not encrypted, and leaves {names_text(names, 'hosts')} at a public address"
        yield _open(message, ENCRYPT_ADVICE)
    if not is_strict(store):
        yield _open(
            "the cluster is not strict: join tokens admit any number of hosts, workers get the keys of routes, and "
            "tasks may have any capability",
            "`fairway strict --dry-run` lists what is open, and what would change",
        )


def _open(message: str, advice: str) -> Finding:
    finding = shown_note("security", message, advice)
    finding.where = "cluster"
    return finding
