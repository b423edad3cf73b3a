"""Runs a built-in hook, which updates DNS records or a floating IP at a provider, as a process of its own.

The command line is `HOOK VERB ARGUMENT...`, as documented in addresses.md and certificates.md.
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Mapping, Sequence

from daemon.network.addresses.hooks.provider import Failure, Provider


def main(*arguments: str) -> None:
    """Prints the hook's output, or the reason for its failure."""
    try:
        sys.stdout.writelines(f"{line}\n" for line in run_verb(arguments, os.environ))
        return
    except Failure as failure:
        reason = str(failure)
    except Exception as error:  # its text may contain a credential
        reason = f"unexpected {type(error).__name__}"
    for name, value in os.environ.items():  # servers may echo credentials in errors
        if value and name.endswith(("_TOKEN", "_KEY")):
            reason = reason.replace(value, name)
    sys.stdout.write(reason)
    sys.exit(1)


def run_verb(arguments: Sequence[str], variables: Mapping[str, str]) -> list[str]:
    """Runs one verb of a hook and returns its output lines. Raises Failure."""
    hook, verb, subject, *values = arguments
    instance = importlib.import_module(f"daemon.network.addresses.hooks.{hook}").Hook(variables)
    if verb == "assign":
        instance.assign(subject, values[0], variables.get("FAIRWAY_HOST_ADDRESS", ""))
        return []
    provider: Provider = instance
    name = subject.removesuffix(".")
    if verb in ("present", "cleanup"):
        from daemon.network.addresses.hooks import challenges  # slow to load

        step = challenges.present if verb == "present" else challenges.clean_up
        step(provider, name, values[0], getattr(instance, "place", None))
        return []
    if verb == "get-txt":
        return provider.texts(name)
    if not values:
        raise Failure(f"{name} would have no records")
    by_family = {
        "A": [value for value in values if ":" not in value],
        "AAAA": [value for value in values if ":" in value],
    }
    provider.replace(name, {"set": by_family, "set-txt": {"TXT": values}}[verb], int(variables["FAIRWAY_TTL"]))
    return []
