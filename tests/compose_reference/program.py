"""Where the real docker-compose is."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

RELEASE = "2.40"
MISSING = f"there is no docker-compose {RELEASE} here. './run test compose' downloads it; $DOCKER_COMPOSE may name one"
_CACHE = Path(__file__).parents[2] / ".cache/docker-compose"


def find() -> Path | None:
    """That of $DOCKER_COMPOSE, or the one that ./run keeps, or one on the path."""
    named = os.environ.get("DOCKER_COMPOSE", "")
    found = (
        [Path(named)] if named else [*_CACHE.glob("usr/**/docker-compose"), Path(shutil.which("docker-compose") or "")]
    )
    return next((each for each in found if each.is_file() and os.access(each, os.X_OK)), None)


def is_reference(found: Path) -> bool:
    """Whether it is of the release that Fairway follows; another one may read files differently."""
    ended = subprocess.run([found, "version", "--short"], capture_output=True, text=True)
    return ended.stdout.strip().removeprefix("v").startswith(f"{RELEASE}.")
