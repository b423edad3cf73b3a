"""A lab deletes only a folder that a lab has made."""

from __future__ import annotations

import pytest

from lab.layout import LabError
from lab.machine import claim_state_folder


def test_a_folder_with_other_files_is_refused(tmp_path):
    (tmp_path / "photos").touch()
    with pytest.raises(LabError, match="is not empty"):
        claim_state_folder(tmp_path, is_default=False)
    assert [each.name for each in tmp_path.iterdir()] == ["photos"]


def test_that_of_an_earlier_lab_is_emptied(tmp_path):
    claim_state_folder(tmp_path, is_default=False)
    (tmp_path / "host-1").mkdir()
    claim_state_folder(tmp_path, is_default=False)
    assert not (tmp_path / "host-1").exists()
