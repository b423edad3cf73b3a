"""Builds FOLDER/fairway.deb from an unpacked wheel, on the host that will install it. on_host.sh runs this."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent))

from deb_contents import build_package
from libraries import PYTHON_MINORS, Wheels


def main() -> None:
    wheel, work, folder = map(Path, sys.argv[1:])
    if (python_minor := sys.version_info.minor) not in PYTHON_MINORS:
        sys.exit(
            f"this version of Fairway needs Python 3.{PYTHON_MINORS[0]} to 3.{PYTHON_MINORS[-1]}, not 3.{python_minor}"
        )
    wheels = Wheels(tuple(minor for minor in PYTHON_MINORS if minor >= python_minor), work)
    try:
        build_package(work, wheel, wheels, on_host=True).rename(folder / "fairway.deb")
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"the package was not built: {error}")


if __name__ == "__main__":
    main()
