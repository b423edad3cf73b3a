"""Compares `fairway volume backup` with plain restic. Each writes a new repository on the same disk."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from bench.fairway_side import FairwaySide
from bench.programs import output_of
from bench.size import sized
from bench.table import Report, Row, quotient
from lab.images import base_root

RUNS = sized(3, 1)
FILES, FILE_BYTES = sized((800, 1 << 20), (5, 1 << 20))
RATIO_MIN = 0.9
PASSWORD = "the password of a benchmark"


def _fill(folder: Path) -> None:
    """Writes the test files. Half of each is compressible."""
    for number in range(FILES):
        (folder / str(number)).write_bytes(os.urandom(FILE_BYTES // 2) + os.urandom(FILE_BYTES // 4).hex().encode())


def _seconds(run: Callable[[], object]) -> float:
    os.sync()
    began_s = time.monotonic()
    run()
    return time.monotonic() - began_s


def measure(_sides: Sequence[str]) -> Report:
    """Times a first and a repeated backup. Needs 1 GB on the lab's disk, and as much in the temporary folder."""
    first: dict[str, list[float]] = {"fairway": [], "restic": []}
    again: dict[str, list[float]] = {"fairway": [], "restic": []}
    with tempfile.TemporaryDirectory(prefix="fairway-bench-") as folder, FairwaySide(base_root()) as side:
        top = Path(folder)
        repository = top / "repository"
        password = top / "password"
        password.write_text(PASSWORD)
        (top / "empty").mkdir()
        side.fairway("volume", "create", "data")
        output_of(["tar", "-C", str(top / "empty"), "-cf", str(top / "empty.tar"), "."], "tar")
        side.fairway("volume", "import", "data", str(top / "empty.tar"))
        inside = side.lab.run_in("host-1", ["sh", "-c", "echo /var/lib/fairway/volumes/*/data"]).stdout.strip()
        _fill(Path(f"/proc/{side.lab.process_ids('host-1')['fairwayd']}/root{inside}"))
        bare = ["restic", "--quiet", f"--repo={repository}", f"--password-file={password}", f"--cache-dir={top}/cache"]
        backups: dict[str, Callable[[], object]] = {
            "fairway": lambda: side.fairway("volume", "backup", "data", "--to", "bench"),
            "restic": lambda: side.lab.run_in("host-1", [*bare, "backup", inside]),
        }
        access = [f"--repository={repository}", f"--password-file={password}"]
        for _ in range(RUNS):
            for name, backup in backups.items():
                shutil.rmtree(repository, ignore_errors=True)
                repository.mkdir()
                if name == "fairway":
                    side.fairway("backup", "target", "create", "bench", *access, "--replace")
                else:
                    output_of([*bare, "init"], "restic init")
                first[name].append(FILES * FILE_BYTES / 1e6 / _seconds(backup))
                again[name].append(_seconds(backup))
                print(f"{name}: {first[name][-1]:.0f} MB/s", file=sys.stderr, flush=True)
    ratio = quotient(first["fairway"], first["restic"])
    rate = ("Fairway's rate / restic's", ratio, f"at least {RATIO_MIN}", ratio is not None and ratio >= RATIO_MIN)
    delay = ("Fairway's time / restic's", quotient(again["fairway"], again["restic"]))
    rows = [
        Row("first backup", "MB/s", first["fairway"], "restic", first["restic"], *rate),
        Row("backup without changes", "s", again["fairway"], "restic", again["restic"], *delay),
    ]
    return Report("backup", f"{FILES} files of {FILE_BYTES >> 20} MiB to a folder, from command to exit", rows)
