"""Compares `fairway volume backup` with plain restic. Each writes a new repository on the same disk.

A "side" is a system under test, and a "lab" is a test cluster on this machine.
"""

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
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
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


def _time_call(run: Callable[[], object]) -> float:
    os.sync()
    started_s = time.monotonic()
    run()
    return time.monotonic() - started_s


def measure(_sides: Sequence[str]) -> Report:
    """Times a first and a repeated backup. Needs 1 GB on the lab's disk, and as much in the temporary folder."""
    first_rates: dict[str, list[float]] = {"fairway": [], "restic": []}
    repeat_times: dict[str, list[float]] = {"fairway": [], "restic": []}
    with tempfile.TemporaryDirectory(prefix="fairway-bench-") as folder, FairwaySide(base_root()) as side:
        root = Path(folder)
        repository = root / "repository"
        password = root / "password"
        password.write_text(PASSWORD)
        (root / "empty").mkdir()
        side.fairway("volume", "create", "data")
        output_of(["tar", "-C", str(root / "empty"), "-cf", str(root / "empty.tar"), "."], "tar")
        side.fairway("volume", "import", "data", str(root / "empty.tar"))
        volume_path = side.lab.run_in("host-1", ["sh", "-c", "echo /var/lib/fairway/volumes/*/data"]).stdout.strip()
        _fill(Path(f"/proc/{side.lab.process_ids('host-1')['fairwayd']}/root{volume_path}"))
        restic_command = [
            "restic",
            "--quiet",
            f"--repo={repository}",
            f"--password-file={password}",
            f"--cache-dir={root}/cache",
        ]
        backups: dict[str, Callable[[], object]] = {
            "fairway": lambda: side.fairway("volume", "backup", "data", "--to", "bench"),
            "restic": lambda: side.lab.run_in("host-1", [*restic_command, "backup", volume_path]),
        }
        access_options = [f"--repository={repository}", f"--password-file={password}"]
        for _ in range(RUNS):
            for name, backup in backups.items():
                shutil.rmtree(repository, ignore_errors=True)
                repository.mkdir()
                if name == "fairway":
                    side.fairway("backup", "target", "create", "bench", *access_options, "--replace")
                else:
                    output_of([*restic_command, "init"], "restic init")
                first_rates[name].append(FILES * FILE_BYTES / 1e6 / _time_call(backup))
                repeat_times[name].append(_time_call(backup))
                print(f"{name}: {first_rates[name][-1]:.0f} MB/s", file=sys.stderr, flush=True)
    ratio = quotient(first_rates["fairway"], first_rates["restic"])
    rate_verdict = (
        "Fairway's rate / restic's",
        ratio,
        f"at least {RATIO_MIN}",
        ratio is not None and ratio >= RATIO_MIN,
    )
    time_verdict = ("Fairway's time / restic's", quotient(repeat_times["fairway"], repeat_times["restic"]))
    rows = [
        Row("first backup", "MB/s", first_rates["fairway"], "restic", first_rates["restic"], *rate_verdict),
        Row("backup without changes", "s", repeat_times["fairway"], "restic", repeat_times["restic"], *time_verdict),
    ]
    return Report("backup", f"{FILES} files of {FILE_BYTES >> 20} MiB to a folder, from command to exit", rows)
