"""Keeps the layer cache of Buildah and Podman from giving a build the arguments of another one. Pure.

Buildah 1.28 compares the values of arguments only at RUN. If a stage ends in `ARG X` and `ENV X=$X`, it takes both
steps from the cache, with the value of the first build.
"""

from __future__ import annotations

import re

from cli.building.sources import joined_lines

LABEL = "fairway.build-options"
_INSTRUCTION = re.compile(r"^[ \t]*(FROM|ARG|RUN)[ \t]+(.*)$", re.IGNORECASE | re.MULTILINE)


def cache_options(dockerfile: str | None, has_arguments: bool, fingerprint: str) -> list[str]:
    """Returns the builder options that prevent stale build arguments.

    `dockerfile` is None if it is unavailable. `fingerprint` changes whenever the arguments do.
    """
    exposed, bases = ({""}, {""}) if dockerfile is None else _stages(dockerfile)
    if has_arguments and exposed & bases:
        return ["--layers=false"]
    # The label is a last step that the cache does not have, so the image is written with this build's values.
    return ["--label", f"{LABEL}={fingerprint}"] if exposed and dockerfile is not None else []


def _stages(dockerfile: str) -> tuple[set[str], set[str]]:
    """Returns the names of the stages that have an ARG after their last RUN, and the bases named by FROM."""
    exposed: set[str] = set()
    bases: set[str] = set()
    stage = None
    for number, (instruction, rest) in enumerate(_INSTRUCTION.findall(joined_lines(dockerfile))):
        if instruction.upper() == "FROM":
            base, *named = [word for word in rest.lower().split() if not word.startswith("--")] or [""]
            bases.update(exposed if "$" in base else [base])
            stage = named[-1] if named else f"#{number}"
        elif stage is not None:
            (exposed.add if instruction.upper() == "ARG" else exposed.discard)(stage)
    return exposed, bases
