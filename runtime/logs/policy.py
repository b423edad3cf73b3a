"""Derives a task's log limits from its spec and the host's defaults. Does no I/O.

The limits are stored in a container label, because a restarted daemon resumes logging from containerd's data alone.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from proto import objects_pb2
from runtime.model import RuntimeSettings

LABEL = "fairway/log"
_NOTHING = "none"


@dataclass(frozen=True)
class LogPolicy:
    """Holds a log's limits. If `kept` is False, output is read and discarded."""

    size_bytes_max: int  # per file
    files_max: int  # per task
    compress: bool = False  # applies to rotated files
    kept: bool = True
    age_s_max: int = 0  # per file; 0 means unlimited
    lines_per_s_max: int = 0  # per task; 0 means unlimited
    bytes_per_s_max: int = 0  # per task; 0 means unlimited


def default_policy(settings: RuntimeSettings) -> LogPolicy:
    """Returns the host's default policy."""
    return LogPolicy(settings.log_size_bytes_max, settings.log_files_max)


def policy_of(spec: objects_pb2.ContainerSpec, settings: RuntimeSettings) -> LogPolicy:
    """Returns the task's policy, with the host's defaults filled in."""
    requested = spec.logging
    host = default_policy(settings)
    return LogPolicy(
        requested.size_bytes_max or host.size_bytes_max,
        requested.files_max or host.files_max,
        requested.compress,
        requested.driver != objects_pb2.Logging.DRIVER_NONE,
        requested.age_s_max,
        requested.lines_per_s_max,
        requested.bytes_per_s_max,
    )


def labels(spec: objects_pb2.ContainerSpec, settings: RuntimeSettings) -> dict[str, str]:
    """Encodes the policy as labels. A task without logging settings gets none, since the defaults may change."""
    if not spec.HasField("logging"):
        return {}
    policy = policy_of(spec, settings)
    if not policy.kept:
        return {LABEL: _NOTHING}
    numbers = [policy.size_bytes_max, policy.files_max, int(policy.compress)]
    extra_limits = [policy.age_s_max, policy.lines_per_s_max, policy.bytes_per_s_max]
    numbers += extra_limits if any(extra_limits) else []  # an older daemon cannot parse the extra limits
    return {LABEL: " ".join(map(str, numbers))}


def from_labels(container_labels: Mapping[str, str], settings: RuntimeSettings) -> LogPolicy:
    """Decodes the policy, falling back to the host's if the label is missing or invalid."""
    text = container_labels.get(LABEL, "")
    host = default_policy(settings)
    if text == _NOTHING:
        return LogPolicy(host.size_bytes_max, host.files_max, kept=False)
    try:
        size_bytes, files, compress, *extra_limits = map(int, text.split())
        age_s, lines_per_s, bytes_per_s = extra_limits or (0, 0, 0)
    except ValueError:
        return host
    return LogPolicy(size_bytes, files, bool(compress), True, age_s, lines_per_s, bytes_per_s)
