"""Resolves a runtime's name to a replacement for runc or to a separate shim.

A replacement for runc is named after its executable ("crun"). A shim has the name that containerd uses for it
("io.containerd.kata.v2", whose program is containerd-shim-kata-v2:
https://github.com/containerd/containerd/blob/main/core/runtime/v2/README.md).
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.any_pb2 import Any as AnyMessage

from proto import containerd_pb2 as api
from proto.rules.container_rules import RUNC, SHIM_PREFIX
from runtime.cgroups import CGROUP_FOLDER
from runtime.errors import MissingFeature

CRUN = "crun"
RUNC_SHIM = "io.containerd.runc.v2"
OPTIONS_TYPE = "containerd.runc.v1.Options"


@dataclass(frozen=True)
class OciRuntime:
    """Holds the shim and its options, if known, to pass to containerd."""

    shim: str
    options: AnyMessage | None


def installed_runtimes(configured: Iterable[str]) -> list[str]:
    """Returns runc and those configured runtimes that are installed and usable."""
    installed = [name for name in dict.fromkeys((RUNC, *configured)) if name == RUNC or shutil.which(program_of(name))]
    return [name for name in installed if name != CRUN or not _in_both_hierarchies()]


def _in_both_hierarchies() -> bool:
    """Returns whether controllers are split between cgroup v1 and v2, in which case crun refuses to run."""
    try:
        return bool((CGROUP_FOLDER / "unified/cgroup.controllers").read_text().split())
    except OSError:
        return False


def program_of(name: str) -> str:
    """Returns the runtime's executable, such as "crun" or "containerd-shim-kata-v2"."""
    if not name.startswith(SHIM_PREFIX):
        return name
    return f"containerd-shim-{name.removeprefix(SHIM_PREFIX).replace('.', '-')}"


def find(name: str, configured: Iterable[str], runc_root: Path, owner: int = 0) -> OciRuntime:
    """Returns the named runtime, or runc if `name` is empty.

    Each runtime keeps its state in a folder private to this daemon. `owner` is the user and group ID that owns the
    output pipes, so that the container can reopen them through /dev/stdout. Raises MissingFeature.
    """
    if name in ("", RUNC):
        return OciRuntime(RUNC_SHIM, _options(runc_root, owner))
    if name not in configured:
        raise MissingFeature(f"runtime {name} is none of this host's: name it in containerd.runtimes of fairwayd.toml")
    program = shutil.which(program_of(name))
    if program is None:
        raise MissingFeature(f"runtime {name} needs the program {program_of(name)}, which this host does not have")
    if name.startswith(SHIM_PREFIX):
        return OciRuntime(name, None)
    return OciRuntime(RUNC_SHIM, _options(runc_root.with_name(f"{runc_root.name}-{name}"), owner, program))


def _options(root: Path, owner: int, program: str = "") -> AnyMessage:
    options = api.RuncOptions(root=str(root), binary_name=program, io_uid=owner, io_gid=owner)
    return AnyMessage(type_url=OPTIONS_TYPE, value=options.SerializeToString())
