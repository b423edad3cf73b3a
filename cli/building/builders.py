"""Finds the local image builder: Docker, Podman or Buildah."""

from __future__ import annotations

import enum
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from connection.failure import EXIT_USAGE, CommandFailed

VARIABLE = "FAIRWAY_BUILDER"
ANSWER_SECONDS_MAX = 20.0
INSTALL = "install Buildah (`apt install buildah`), Podman or Docker"


class Kind(enum.Enum):
    """Distinguishes builders by the options they accept. The value is the name used in messages."""

    BUILDX = "docker buildx"
    DOCKER = "docker build"  # without BuildKit
    PODMAN = "podman"
    BUILDAH = "buildah"


PROGRAMS = {"docker": Kind.BUILDX, "podman": Kind.PODMAN, "buildah": Kind.BUILDAH}


@dataclass(frozen=True)
class Builder:
    kind: Kind
    program: str
    pull_if_missing: str = "--pull=missing"  # the Podman or Buildah option that pulls only missing images

    @property
    def is_docker(self) -> bool:
        return self.kind in (Kind.BUILDX, Kind.DOCKER)


def find(operation: str, environment: Mapping[str, str], builder_name: str = "") -> Builder | None:
    """Returns the builder chosen by `builder_name` or FAIRWAY_BUILDER, or else the first that works, or None.

    Raises CommandFailed for `operation` if the chosen builder is unsupported or not installed.
    """
    if requested_name := builder_name or environment.get(VARIABLE, ""):
        kind = PROGRAMS.get(Path(requested_name).name)
        if kind is None:
            raise CommandFailed(
                operation, f"{requested_name!r} is not a supported builder; use {', '.join(PROGRAMS)}", EXIT_USAGE
            )
        program = shutil.which(requested_name)
        if program is None:
            raise CommandFailed(operation, f"{requested_name} is not installed")
        return _detect_builder(kind, program)
    for name, kind in PROGRAMS.items():
        program = shutil.which(name)
        if program is None:
            continue
        builder = _detect_builder(kind, program)
        # The Docker CLI may be installed without the daemon that it needs.
        if not builder.is_docker or _succeeds(program, "version", "--format", "{{.Server.Version}}"):
            return builder
    return None


def _detect_builder(kind: Kind, program: str) -> Builder:
    """Detects the actual builder: podman-docker installs Podman as `docker`, and buildx is an optional plugin."""
    if kind is not Kind.BUILDX:
        return _with_pull_option(kind, program)
    if "podman" in _command_output(program, "--version").lower():
        return _with_pull_option(Kind.PODMAN, program)
    return Builder(Kind.BUILDX if _succeeds(program, "buildx", "version") else Kind.DOCKER, program)


def _with_pull_option(kind: Kind, program: str) -> Builder:
    """Picks the form of --pull: old versions accept only a boolean, and new ones treat false as "never"."""
    if _succeeds(program, "build", Builder.pull_if_missing, "--help"):
        return Builder(kind, program)
    return Builder(kind, program, "--pull=false")


def _succeeds(*command: str) -> bool:
    return _run(*command).returncode == 0


def _command_output(*command: str) -> str:
    return _run(*command).stdout


def _run(*command: str) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=ANSWER_SECONDS_MAX,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return subprocess.CompletedProcess(command, 1, "", str(error))
