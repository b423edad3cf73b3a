"""Builds the command that runs one of Fairway's modules as a process of its own."""

from __future__ import annotations

import sys
from pathlib import Path

SOURCE = Path(__file__).parents[2]  # the folder that holds Fairway's packages


def python_command(name: str, module: str, *arguments: str) -> list[str]:
    """Returns a command that calls `main(*arguments)` of `module`, and that `ps` shows as `name`.

    The process loads its code as root, since only root may be able to read it. `main` may then change the user.
    """
    code = f"import sys; sys.path.insert(0, sys.argv[2]); from {module} import main; main(*sys.argv[3:])"
    return [sys.executable, "-I", "-c", code, name, str(SOURCE), *arguments]
