"""A lab of one host with a backup target, for the tests of recipes."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab

PASSWORD = "correct horse battery staple"


@contextlib.contextmanager
def cluster_with_target(folder: Path, target: str) -> Iterator[Cluster]:
    with make_lab(1) as lab:
        made = Cluster(lab, folder)
        (folder / target).mkdir()
        (folder / "password").write_text(PASSWORD)
        access = (f"--repository={folder / target}", f"--password-file={folder}/password")
        made.fairway("backup", "target", "create", target, *access)
        yield made
        keep_logs(lab)
