"""The libraries that setup.cfg requires on a given system."""

from __future__ import annotations

import configparser

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from lab.trees import SOURCE


def macos(version: int, machine: str) -> dict[str, str]:
    """Returns the values of the environment markers on macOS 11 to 15."""
    darwin = f"{version + 9}.6.0"
    return {
        "sys_platform": "darwin",
        "platform_machine": machine,
        "platform_release": darwin,
        "platform_version": f"Darwin Kernel Version {darwin}: Mon Jul 29 21:14:30 PDT 2024",
    }


def required_on(**markers: str) -> dict[str, Requirement]:
    """Returns the requirements by name, without their markers."""
    settings = configparser.ConfigParser()
    settings.read(SOURCE / "setup.cfg")
    required: dict[str, Requirement] = {}
    for wanted in map(Requirement, filter(None, settings["options"]["install_requires"].splitlines())):
        if wanted.marker is None or wanted.marker.evaluate(markers):
            required.setdefault(canonicalize_name(wanted.name), Requirement(wanted.name)).specifier &= wanted.specifier
    return required
