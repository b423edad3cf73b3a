"""The commit of a project, as the real Git names it."""

from __future__ import annotations

import subprocess
from functools import partial
from pathlib import Path

from cli.git import commit_of
from cli.losses import correct_commit_warning
from proto.control_pb2 import PlanAppReply
from proto.releases_pb2 import GitCommit, Loss


def run_git(folder: Path, *arguments: str) -> str:
    command = ["git", "-c", "user.name=Anna", "-c", "user.email=anna@example.com", *arguments]
    return subprocess.run(command, cwd=folder, check=True, capture_output=True, text=True).stdout.strip()


def test_a_commit_is_modified_only_by_tracked_files(tmp_path: Path) -> None:
    git = partial(run_git, tmp_path)
    (project := tmp_path / "shop").mkdir()
    (project / "compose.yaml").write_text("one")
    git("init", "-q")
    assert commit_of(project) is None
    git("add", ".")
    git("commit", "-qm", "Öffne den Laden", "-m", "The body is left out.")
    (project / ".env").write_text("untracked")
    head, unix_s = git("log", "--format=%H %ct").split()
    assert commit_of(project) == GitCommit(id=head, subject="Öffne den Laden", committed_unix_ms=int(unix_s) * 1000)
    (project / "compose.yaml").write_text("two")
    assert commit_of(project).modified


def test_history_overrules_the_dates_of_commits(tmp_path: Path) -> None:
    def commit() -> GitCommit:
        run_git(tmp_path, "commit", "--allow-empty", "-qm", "Change")
        return commit_of(tmp_path)

    def losses(before: GitCommit, after: GitCommit, by_date: int) -> int:
        plan = PlanAppReply(commit_before=before, commit_after=after, losses=[Loss(kind=Loss.KIND_COMMIT)] * by_date)
        correct_commit_warning(plan, tmp_path)
        return len(plan.losses)

    run_git(tmp_path, "init", "-q")
    old, new, unknown = commit(), commit(), GitCommit(id="a" * 40)
    for by_date in (0, 1):
        assert [losses(*pair, by_date) for pair in ((new, old), (old, new), (unknown, old))] == [1, 0, by_date]
