"""Seeded histories of deploys to a writable folder. trial_model.py plays longer ones."""

from __future__ import annotations

import pytest

from proto.shipped_pb2 import KeptFile
from storage import project_rules, project_sync
from tests.simulated.project_folders.model import History


def test_a_deploy_takes_no_data_and_code_follows(one) -> None:
    history = History(one, 1)
    history.play(125)
    assert {"tracked", "never written", "stays", "removed without Git", "written", "undone"} <= history.rows.keys()


def _with_objection(monkeypatch, change) -> None:
    objection = project_rules._Rules.objection
    monkeypatch.setattr(
        project_rules._Rules, "objection", lambda rules, *given: change(objection(rules, *given), rules, *given)
    )


def _tracked_only(side: int):
    return lambda reason, rules, _, __, *sides: (
        reason
        or (
            KeptFile.REASON_DATA
            if rules._written and not (sides[side] and sides[side].tracked) and not rules._facts.merges
            else None
        )
    )


OBJECTIONS = {
    "a newly tracked file does not follow": _tracked_only(0),
    "a file that was tracked at the last deploy does not follow": _tracked_only(1),
    "an untracked file is never updated": lambda reason, rules, _, __, old, new: (
        reason or (KeptFile.REASON_DATA if old and new and not (new.tracked or old.tracked) else None)
    ),
    "a project with Git removes": lambda reason, *_: None if reason == KeptFile.REASON_NOT_REMOVED else reason,
    "a project without Git does not remove": lambda reason, rules, _, __, old, new: (
        reason or (KeptFile.REASON_NOT_REMOVED if new is None and not old.tracked else None)
    ),
    "a tracked database is updated": lambda reason, *_: None if reason == KeptFile.REASON_DATABASE else reason,
}
REPLACEMENTS = {
    "the app's writes go unnoticed": ("written_folders", lambda *_: set()),
    "nothing goes to the trash": ("keep_files", lambda *_: False),
    "no loss is named": ("_lost_files", lambda *_: ()),
}


@pytest.mark.release
@pytest.mark.parametrize("mutant", [*OBJECTIONS, *REPLACEMENTS])
def test_the_judge_catches(one, monkeypatch, mutant: str) -> None:
    if mutant in OBJECTIONS:
        _with_objection(monkeypatch, OBJECTIONS[mutant])
    else:
        monkeypatch.setattr(project_sync, *REPLACEMENTS[mutant])
    with pytest.raises(AssertionError, match=r"the deploy said|cannot be had back|--stop-on-loss let"):
        History(one, 1).play(400)
