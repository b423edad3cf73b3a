"""The commit of a project, as the real Git names it."""

from __future__ import annotations

import subprocess
from pathlib import Path

from cli.git import commit_of
from proto.releases_pb2 import GitCommit


def test_a_commit_is_modified_only_by_tracked_files(tmp_path: Path) -> None:
    def git(*arguments: str) -> str:
        command = ["git", "-c", "user.name=Anna", "-c", "user.email=anna@example.com", *arguments]
        return subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True).stdout.strip()

    (project := tmp_path / "shop").mkdir()
    (project / "compose.yaml").write_text("one")
    git("init", "-q")
    assert commit_of(project) is None
    git("add", ".")
    git("commit", "-qm", "Öffne den Laden", "-m", "The body is left out.")
    (project / ".env").write_text("untracked")
    assert commit_of(project) == GitCommit(id=git("rev-parse", "HEAD"), subject="Öffne den Laden")
    (project / "compose.yaml").write_text("two")
    assert commit_of(project).modified
