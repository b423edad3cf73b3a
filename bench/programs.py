"""Runs a benchmark's programs, to completion or in the background, and reports their failures."""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from lab.layout import LabError

ROOT = Path(__file__).parent.parent
PROGRAM_SECONDS_MAX = 120.0
WAIT_SECONDS_MAX = 20.0
POLL_SECONDS = 0.02
_QUOTED_CHARACTERS_MAX = 500  # characters quoted from a failed program's output
_CONTAINERD = """version = 2
root = "{folder}/root"
state = "{folder}/state"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.snapshotter.v1.btrfs"]
[grpc]
address = "{folder}/c.sock"
[plugins."io.containerd.internal.v1.opt"]
path = "{folder}/opt"
"""


def output_of(argv: Sequence[str], name: str, environment: Mapping[str, str] | None = None) -> str:
    """Runs a program in the source tree, and returns its output.

    Raises LabError if it fails or times out. `name` is what the error message calls the program.
    """
    try:
        result = subprocess.run(
            argv,
            env=environment,
            capture_output=True,
            text=True,
            cwd=ROOT,
            timeout=PROGRAM_SECONDS_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise LabError(f"{name} took longer than {PROGRAM_SECONDS_MAX:.0f} s") from error
    if result.returncode != 0:
        raise LabError(f"{name} failed: {(result.stderr or result.stdout).strip()[-_QUOTED_CHARACTERS_MAX:]}")
    return result.stdout


def wait(
    condition: Callable[[], bool], what: str, seconds_max: float = WAIT_SECONDS_MAX, poll_seconds: float = POLL_SECONDS
) -> None:
    """Polls until `condition` is true. On a timeout, raises LabError with `what` as the condition's description."""
    deadline = time.monotonic() + seconds_max
    while not condition():
        if time.monotonic() > deadline:
            raise LabError(f"waited {seconds_max:.0f} s in vain: {what}")
        time.sleep(poll_seconds)


@contextlib.contextmanager
def running(argv: Sequence[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program until the block ends, with its output in `log`."""
    with log.open("wb") as output:
        process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(WAIT_SECONDS_MAX)


@contextlib.contextmanager
def containerd(folder: Path) -> Iterator[Path]:
    """Runs a containerd with all its state in `folder`, and yields its socket.

    Raises LabError, with the end of its log, if it does not start.
    """
    folder.mkdir(exist_ok=True)
    (folder / "config.toml").write_text(_CONTAINERD.format(folder=folder))
    socket = folder / "c.sock"
    log = folder / "log"
    with running(["containerd", "-c", str(folder / "config.toml"), "-l", "warn"], log) as process:
        with contextlib.suppress(LabError):
            wait(lambda: socket.exists() or process.poll() is not None, "containerd listens")
        if not socket.exists() or process.poll() is not None:
            raise LabError(f"containerd does not listen: {log.read_text(errors='replace')[-_QUOTED_CHARACTERS_MAX:]}")
        yield socket
