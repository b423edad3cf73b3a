"""Seeded Compose files of any size up to the limit are read or refused cheaply. `SEEDS=A..B` reads others."""

from __future__ import annotations

import os
import random
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cost import CPU_S_MAX

FILE_BYTES_MAX = 4 << 20  # as the manual states it
MEMORY_BYTES_MAX = 500_000_000
WEB = "services:\n  web:\n    image: web\n"
ANCHORS = "x-list: &list [a, b, c, d, e, f, g, h]\nx-keys: &keys {image: web, environmen: 1, ports: ['1000-1099']}\n"
# A heading and a line that is repeated below it. `#` stands for the line's number, and `~` for text of a random length.
FORMS = [
    (WEB, "  s#: {image: web~}"),
    (ANCHORS + WEB, "  s#: {<<: *keys, command: *list}"),
    (WEB, "  s#: {extends: web, labels: [a~]}"),
    (WEB, "  s#: {image: web, depends_on: [web], network_mode: 'service:web'}"),
    (WEB, "    volumez#~: 1"),
    (WEB, "x-other#~: [[[[[[1]]]]]]"),
    (WEB + "    ports:\n", "      - 1000-1999:1000-1999"),
    (WEB + "    ports:\n", "      - '#:80'"),
    (WEB + "    expose:\n", "      - 1-60000"),
    (WEB + "    volumes:\n", "      - /a#~:/b#:odd"),
    (WEB + "    environment:\n", "      A#: ${B#:-${C#:-~}}"),
    (WEB + "    environment:\n", "      A#: '{{.Task.Name}}~'"),
    (WEB + "    labels:\n", "      - traefik.http.routers.r#.rule=Host(`h#~.test`)"),
    (WEB + "    command: |\n", "      echo '~' \"#\""),
    (
        WEB + "    x-fairway:\n      http:\n        port: 80\n        routes:\n",
        "          - {hosts: h#.test, path: /~}",
    ),
    (WEB + "networks:\n", "  n#~: {}"),
    ("", "---\n" + WEB),
]
# A key, and an entry of a list that many services share under it.
SHARED = [
    ("ports", "'1#'"),
    ("ports", "127.0.0.1:1#:80/udp"),
    ("expose", "1#"),
    ("expose", "1#-1999"),
    ("volumes", "/a#:/b#:ro"),
    ("volumes", "./a#:/b#"),
    ("environment", "A#=b"),
    ("labels", "traefik.http.routers.r#.rule=Host(`h#.test`)"),
    ("depends_on", "s#"),
    ("links", "s#"),
    ("networks", "n#"),
    ("secrets", "s#"),
    ("devices", "/dev/a#:/dev/b#"),
    ("extra_hosts", "h#:192.0.2.1"),
    ("tmpfs", "/t#:size=1m"),
]


def _seeds() -> range:
    first, _, last = os.environ.get("SEEDS", "1..40").partition("..")
    return range(int(first), int(last or first) + 1)


def _small_text(choices: random.Random) -> str:
    key, entry = choices.choice(SHARED)
    entries = "".join(f"- {entry.replace('#', str(number))}\n" for number in range(choices.randint(1, 1000)))
    services = (f"  s{number}: {{image: web, {key}: *list}}\n" for number in range(499 >> choices.randrange(4)))
    return f"x-list: &list\n{entries}{WEB}{''.join(services)}"


def _text(choices: random.Random) -> str:
    if choices.random() < 0.5:
        return _small_text(choices)
    heading, line = choices.choice(FORMS)
    line = line.replace("~", "a" * choices.choice((0, 10, 1000)))
    size = FILE_BYTES_MAX >> choices.randrange(8)
    lines = [line.replace("#", str(number)) + "\n" for number in range(1, size // len(line))]
    return (heading + "".join(lines))[:size].rpartition("\n")[0]


def _end_long_after_the_cap() -> None:
    resource.setrlimit(resource.RLIMIT_CPU, (12 * int(CPU_S_MAX),) * 2)
    resource.setrlimit(resource.RLIMIT_DATA, (4 * MEMORY_BYTES_MAX,) * 2)


@pytest.mark.parametrize("seed", _seeds())
def test_a_file_is_read_or_refused_cheaply(tmp_path: Path, seed: int) -> None:
    (tmp_path / "compose.yaml").write_text(text := _text(random.Random(seed)))
    command = [str(Path(sys.executable).with_name("fairway")), "render", "-q", str(tmp_path / "compose.yaml")]
    with (tmp_path / "errors").open("w+") as errors:
        child = subprocess.Popen(command, stderr=errors, preexec_fn=_end_long_after_the_cap)
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = os.waitstatus_to_exitcode(status)
    cpu_s, memory_bytes = usage.ru_utime + usage.ru_stime, usage.ru_maxrss << 10
    figures = f"{cpu_s:.1f} s and {memory_bytes / 1e6:.0f} MB for {len(text)} bytes that end with {text[-60:]!r}"
    assert cpu_s <= CPU_S_MAX and memory_bytes <= MEMORY_BYTES_MAX, figures
    assert child.returncode in (0, 1) and "Traceback" not in (tmp_path / "errors").read_text(), figures
