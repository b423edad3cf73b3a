"""Reads the files and commands of the pages in docs/start, for the tests that follow them."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from lab.trees import SOURCE

EXAMPLES = SOURCE / "examples"
SITE = "app.example.test"
POWER_CUT = "9. Lose a host"  # the section before whose commands host-1 is lost
_FENCE = re.compile(r"(?ms)(?:`([^`\n]+)`:\n\n)?^```(\w+)\n(.*?)^```$(?:\n\n```text\n(.*?)^```$)?")


@dataclass(frozen=True)
class File:
    name: str
    text: str

    def save(self, folder: Path) -> None:
        (folder / self.name).parent.mkdir(parents=True, exist_ok=True)
        (folder / self.name).write_text(self.text)


@dataclass(frozen=True)
class Command:
    line: str
    output: str = ""  # if the page shows it
    in_pipeline: bool = False


def localised(text: str) -> str:
    """Returns the text with the tests' DNS zone, the cluster's own CA, and a small volume."""
    text = text.replace("example.com", "example.test").replace("tls: letsencrypt", "tls: cluster")
    return re.sub(r"(size:?) 5g", r"\1 400m", text)


def sections(page: str) -> dict[str, list[File | Command]]:
    """Returns the localised steps below each heading."""
    _, *parts = re.split(r"(?m)^## (.*)$", localised((SOURCE / "docs/start" / page).read_text()))
    return {heading: list(_steps(text)) for heading, text in zip(parts[::2], parts[1::2], strict=True)}


def _steps(text: str) -> Iterator[File | Command]:
    for name, language, content, output in _FENCE.findall(text):
        if language == "sh":
            *earlier, last = content.splitlines()
            yield from (*map(Command, earlier), Command(last, output))
        else:
            assert name, f"the sentence before a file must end with its name and a colon:\n{content}"
            yield File(name, content)
            yield from (Command(line, in_pipeline=True) for line in re.findall(r"- run: (fairway .*)", content))


def copy_example(name: str, folder: Path) -> Path:
    """Makes a localised copy in `folder`, and returns it."""
    file = shutil.copytree(EXAMPLES / name, folder / name) / "compose.yaml"
    file.write_text(localised(file.read_text()))
    return file.parent


def pulled_images() -> list[str]:
    """Returns the images that the examples run without building them."""
    text = "".join(file.read_text() for file in EXAMPLES.glob("*/compose.yaml"))
    return sorted(set(re.findall(r"(?m)^ +image: (\S+)", text)))
