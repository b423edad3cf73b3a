"""Prevents the layer cache of Buildah and Podman from reusing another build's arguments. Pure.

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
    affected_stages, bases = ({""}, {""}) if dockerfile is None else _stages(dockerfile)
    if has_arguments and affected_stages & bases:
        return ["--layers=false"]
    # The label is a last step that the cache does not have, so the image is written with this build's values.
    return ["--label", f"{LABEL}={fingerprint}"] if affected_stages and dockerfile is not None else []


def _stages(dockerfile: str) -> tuple[set[str], set[str]]:
    """Returns the names of the stages that have an ARG after their last RUN, and the bases named by FROM."""
    affected_stages: set[str] = set()
    bases: set[str] = set()
    stage = None
    for number, (instruction, rest) in enumerate(_INSTRUCTION.findall(joined_lines(dockerfile))):
        if instruction.upper() == "FROM":
            base, *alias_words = [word for word in rest.lower().split() if not word.startswith("--")] or [""]
            bases.update(affected_stages if "$" in base else [base])
            stage = alias_words[-1] if alias_words else f"#{number}"
        elif stage is not None:
            (affected_stages.add if instruction.upper() == "ARG" else affected_stages.discard)(stage)
    return affected_stages, bases
