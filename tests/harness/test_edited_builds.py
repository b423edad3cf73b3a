"""The edits that make other builds for the slow tests of upgrades still fit the source."""

from tests.matrix.builds import BUILDS
from tests.system.next_build import EDITS, ROOT


def test_each_edit_finds_its_place_once() -> None:
    places = {(file, before) for file, edits in EDITS.items() for before, _ in edits}
    places |= {(file, before) for _, edits in BUILDS.values() for file, before, _ in edits}
    assert [(file, before) for file, before in places if (ROOT / file).read_text().count(before) != 1] == []
