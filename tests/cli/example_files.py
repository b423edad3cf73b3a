"""The example Compose files, and those of them that are refused."""

from __future__ import annotations

import re
from pathlib import Path

FILES = sorted((Path(__file__).parent / "compose_examples").glob("*.yaml"))
REFUSED = re.compile(r"^# refused (\d+): (\S+) \| (.+)$", re.MULTILINE)
