"""Asks the user's `ssh` which settings apply to a host. It connects to nothing."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

READ_S_MAX = 2.0
_FILE = re.compile(r"^debug1: Reading configuration data (.+?)\r?$", re.MULTILINE)
_SHARING_KEYS = re.compile(rb"^\s*Control(?:Master|Path|Persist)\b", re.IGNORECASE | re.MULTILINE)
# These values are unusual enough to show whether the user's files have set the keys first.
_SENTINELS = {"controlmaster": "autoask", "controlpath": "/fairway-unset", "controlpersist": "54321"}


@dataclass(frozen=True)
class Settings:
    """Holds the output of `ssh -G`, and the files that it came from. Both are empty if ssh failed."""

    text: str = ""
    files: tuple[str, ...] = ()

    def value(self, key: str) -> str:
        match = re.search(rf"^{key} (.*?)\r?$", self.text, re.MULTILINE)
        return match[1] if match else ""

    @property
    def has_proxy(self) -> bool:
        return bool(self.value("proxyjump") or self.value("proxycommand"))


def read(login: Sequence[str]) -> Settings:
    """Returns the settings that ssh would use with these arguments."""
    command = [shutil.which("ssh") or "ssh", "-G", "-v", *login]
    try:
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=READ_S_MAX, check=True)
    except (OSError, subprocess.SubprocessError):
        return Settings()
    files = _FILE.findall(os.fsdecode(result.stderr))
    return Settings(result.stdout.decode(errors="replace"), tuple(dict.fromkeys(files)))


def configures_sharing(settings: Settings, login: Sequence[str], folder: Path) -> bool:
    """Returns whether the user has turned connection sharing on or off for the host. Raises OSError.

    `ssh -G` prints `ControlMaster no` and `ControlPath none` like the defaults. To tell them apart, this reads the
    user's files again from a temporary file in `folder`, followed by values that apply only if those files set none.
    """
    if settings.value("controlpath"):
        return True
    if not any(_SHARING_KEYS.search(Path(file).read_bytes()) for file in settings.files):
        return False
    import tempfile  # slow to load, and most commands do not need it

    lines = [f'Include "{Path(file).absolute()}"' for file in settings.files]
    lines += [f"{key} {value}" for key, value in _SENTINELS.items()]
    with tempfile.NamedTemporaryFile(dir=folder) as wrapper:
        wrapper.write(os.fsencode("\n".join([*lines, ""])))
        wrapper.flush()
        with_sentinels = read(["-F", wrapper.name, *login])
    return any(with_sentinels.value(key) != value for key, value in _SENTINELS.items())
