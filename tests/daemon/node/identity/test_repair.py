"""The spare of an identity: what it puts back, and what it leaves alone."""

from __future__ import annotations

from pathlib import Path

import pytest

from daemon.node.identity import spare
from daemon.node.identity.identity import FILE_MODES, Identity, IdentityBroken
from daemon.node.identity.repair import load_repaired
from daemon.node.identity.sealing import new_key
from tests.daemon.small_cluster import SmallCluster
from tests.damage import DAMAGES


def contents(folder: Path) -> dict[str, tuple[bytes, int]]:
    return {each.name: (each.read_bytes(), each.stat().st_mode) for each in folder.iterdir()}


@pytest.fixture
def identity(tmp_path: Path) -> Identity:
    return SmallCluster(tmp_path).identity


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("name", [*FILE_MODES, spare.FILE])
def test_any_one_file_comes_back(identity: Identity, name: str, damage: str) -> None:
    identity.use_cluster_key(new_key() + identity.cluster_key)  # half of it is a key too
    before = contents(identity.folder)
    DAMAGES[damage](identity.folder / name)
    assert load_repaired(identity.folder).node_id == identity.node_id
    assert contents(identity.folder) == before


def test_what_an_older_build_has_changed_counts(identity: Identity) -> None:
    path = identity.folder / "cluster.json"
    path.write_text(path.read_text().replace(f'"{identity.membership.node_name}"', '"renamed"'))
    assert load_repaired(identity.folder).membership.node_name == "renamed"
    assert spare.read(identity.folder)["cluster.json"] == path.read_bytes()


def test_a_host_that_an_older_build_has_taken_out_of_its_cluster_stays_out(identity: Identity) -> None:
    for name in FILE_MODES:
        (identity.folder / name).unlink()
    assert load_repaired(identity.folder) is None


def test_the_spare_keeps_no_dropped_key(identity: Identity) -> None:
    identity.use_cluster_key(key := new_key())
    assert spare.read(identity.folder)["cluster.key"] == key


def test_without_a_spare_a_short_key_is_damage(identity: Identity) -> None:
    (identity.folder / spare.FILE).unlink()
    DAMAGES["truncated"](identity.folder / "cluster.key")
    with pytest.raises(IdentityBroken, match=r"cluster\.key"):
        load_repaired(identity.folder)
