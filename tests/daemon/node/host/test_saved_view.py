"""A host's view on disk: whole while it is small, with a journal when it is large."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from daemon.node.host import saved_view
from daemon.node.host.saved_view import JOURNAL_FILE, SNAPSHOT_FILE, SavedView
from daemon.node.host.view import HostView
from proto import objects_pb2 as objects
from proto.host_pb2 import HostItem, HostState


def endpoint(number: int, ready: bool = True) -> HostItem:
    return HostItem(key=f"endpoint/{number}", endpoint=objects.Endpoint(task_id=str(number), ready=ready))


class Host:
    def __init__(self, folder: Path) -> None:
        self.view, self.saved = HostView(), SavedView(folder)

    def told(self, state: HostState) -> None:
        state.revision = self.view.revision + 1
        self.view.apply(state)
        self.saved.note(state)
        trio.run(self.saved.save, self.view)


def host_with_endpoints(folder: Path) -> Host:
    host, task = Host(folder), HostItem(key="task/a", task=objects.Task(meta=objects.Meta(id="a")))
    host.told(HostState(complete=True, put=[task, *map(endpoint, range(100))]))
    return host


def restored(folder: Path) -> HostView:
    view = HostView()
    view.restore(*SavedView(folder).load())
    return view


@pytest.fixture
def large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saved_view, "SMALL_BYTES_MAX", 0)


def test_a_small_view_is_one_file_that_waits_for_a_leader(tmp_path: Path) -> None:
    assert SavedView(tmp_path).load() == []
    host = host_with_endpoints(tmp_path)
    host.told(HostState(removed_keys=["endpoint/1"]))
    assert [(each.name, each.stat().st_mode & 0o777) for each in tmp_path.iterdir()] == [(SNAPSHOT_FILE, 0o600)]
    assert (
        HostState.FromString((tmp_path / SNAPSHOT_FILE).read_bytes()) == host.view.to_state()
    )  # as older builds read it
    assert (restored(tmp_path).to_state(), restored(tmp_path).complete) == (host.view.to_state(), False)
    (tmp_path / SNAPSHOT_FILE).write_bytes(b"\xff torn")
    assert SavedView(tmp_path).load() == []


@pytest.mark.usefixtures("large")
def test_a_large_view_is_written_whole_only_when_its_journal_is_as_large(tmp_path: Path) -> None:
    host, wholes = host_with_endpoints(tmp_path), set()
    for number in range(60):
        host.view.note_status("a", objects.TaskStatus(pid=number))
        host.told(HostState(put=[endpoint(number, ready=False)], digests={"part": number}))
        wholes.add((tmp_path / SNAPSHOT_FILE).read_bytes())
        assert restored(tmp_path).to_state() == host.view.to_state()
    assert 2 <= len(wholes) <= 4
    journal = (tmp_path / JOURNAL_FILE).stat()
    assert journal.st_size <= max(map(len, wholes)) and journal.st_mode & 0o777 == 0o600


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("filling", [b"", bytes(200), b"\xff" * 200])
def test_a_torn_journal_gives_an_earlier_state(tmp_path: Path, filling: bytes) -> None:
    host = host_with_endpoints(tmp_path)
    states = [host.view.to_state()]
    for number in range(2):
        host.told(HostState(removed_keys=[f"endpoint/{number}"]))
        states.append(host.view.to_state())
    journal = (tmp_path / JOURNAL_FILE).read_bytes()
    for size in range(0, len(journal), 5):
        (tmp_path / JOURNAL_FILE).write_bytes(journal[:size] + filling)
        assert restored(tmp_path).to_state() in states


@pytest.mark.usefixtures("large")
def test_a_journal_does_not_count_for_a_state_that_an_older_build_wrote_later(tmp_path: Path) -> None:
    host = host_with_endpoints(tmp_path)
    host.told(HostState(put=[endpoint(500)]))
    later = HostState(complete=True, revision=9, put=[endpoint(1)])
    (tmp_path / SNAPSHOT_FILE).write_bytes(later.SerializeToString())
    assert restored(tmp_path).to_state() == later


@pytest.mark.usefixtures("large")
def test_a_save_that_fails_loses_no_change(tmp_path: Path) -> None:
    host = host_with_endpoints(tmp_path)
    (tmp_path / JOURNAL_FILE).symlink_to(tmp_path / "missing/folder")
    with pytest.raises(FileNotFoundError):
        host.told(HostState(removed_keys=["endpoint/1"]))
    host.told(HostState(removed_keys=["endpoint/2"]))
    assert restored(tmp_path).to_state() == host.view.to_state()
