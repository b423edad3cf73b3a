"""Makes restored files sparse again, which restic cannot before 0.15. Blocking."""

from __future__ import annotations

import os
import stat
import subprocess
from pathlib import Path

FILE_BYTES_MIN = 1 << 20


def dig_holes(top: Path) -> None:
    """Punches holes in the large files of a tree that nobody else writes to, skipping files that cannot have any."""
    for folder, _, names in os.walk(top):
        for path in (Path(folder, name) for name in names):
            info = path.lstat()
            if not stat.S_ISREG(info.st_mode) or info.st_size < FILE_BYTES_MIN:
                continue
            if "security.capability" not in os.listxattr(path):  # any write would remove this attribute
                subprocess.run(["fallocate", "--dig-holes", path], check=False, capture_output=True)
                os.utime(path, ns=(info.st_atime_ns, info.st_mtime_ns))
