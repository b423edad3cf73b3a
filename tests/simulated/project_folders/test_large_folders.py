"""A folder that is too large for a deploy goes straight to its volume, once."""

from __future__ import annotations

import os
from unittest.mock import Mock

import pytest

from cli.shipping import importing, packing
from tests.simulated.project_folders.copies import Copy, files_in, write

FILMS = {f"data/films/{number}": bytes([number]) * 4000 for number in range(3)}


@pytest.fixture(autouse=True)
def _small_limit(monkeypatch):
    monkeypatch.setattr(packing, "MOUNT_BYTES_MAX", 10_000)


def stored_bytes(copy: Copy) -> int:
    """Returns how much the project files in the cluster have together."""
    return sum(mount.shipped.size_bytes for mount in copy.cluster.service("shop/web").spec.container.mounts)


def test_it_arrives_with_progress_and_only_changes_follow(laptop):
    laptop.compose("./data:/data").write(FILMS)
    assert "sent once" in laptop.run("plan").stdout and not laptop.cluster.json("volume", "ls")
    assert "Sending ./data [" in laptop.deploy().stdout
    assert laptop.seen("/data") == files_in(laptop.folder / "data") and not stored_bytes(laptop)
    assert (laptop.mounted("/data") / "films/0").stat().st_mtime_ns == (
        laptop.folder / "data/films/0"
    ).stat().st_mtime_ns
    task = laptop.container().id
    os.utime(laptop.folder / "data/films/1")
    assert "Sending" not in laptop.deploy("--stop-on-loss").stdout and laptop.container().id == task
    done = laptop.write({"data/films/0": "cut", "data/films/1": None, "data/new/list": "x"}).deploy()
    assert "replaces films/0" in done.stderr and "keeps films/1" in done.stderr and stored_bytes(laptop) == 4
    assert laptop.seen("/data") == {"films/1": FILMS["data/films/1"], **files_in(laptop.folder / "data")}
    write(laptop.mounted("/data"), {"index": "the app's"})
    assert "differ in films/0" in laptop.write({"data/films/0": "again"}).deploy().stderr
    assert laptop.seen("/data")["films/0"] == b"cut"


def test_tracked_files_within_it_follow_and_roll_back(laptop):
    laptop.compose(".:/app").write({**FILMS, "main.py": "one"}).commit("main.py").deploy()
    write(laptop.mounted("/app"), {"log": "line"})
    laptop.write({"main.py": "two"}).commit().clone().deploy("--stop-on-loss")
    assert laptop.seen("/app").items() >= {**FILMS, "main.py": b"two"}.items()
    laptop.cluster.fairway("rollback", "shop")
    assert laptop.seen("/app").items() >= {**FILMS, "main.py": b"one"}.items()


def test_a_tracked_one_arrives_too(laptop):
    laptop.compose("./data:/data").write(FILMS).commit("data").deploy()
    laptop.write({"data/films/0": "cut"}).commit().deploy("--stop-on-loss")
    assert laptop.seen("/data") == files_in(laptop.folder / "data")


def test_a_single_file_arrives_too(laptop):
    laptop.compose("./app.db:/app.db").write({"app.db": bytes(20_000)}).deploy()
    assert laptop.container().read("/app.db") == bytes(20_000)
    laptop.container().write("/app.db", b"rows")
    laptop.write({"app.db": bytes(30_000)}).deploy("--stop-on-loss")
    assert laptop.container().read("/app.db") == b"rows"


def test_a_file_that_changes_meanwhile_stops_the_deploy_and_the_next_one_sends_all(laptop, monkeypatch):
    laptop.compose("./data:/data").write(FILMS)
    with monkeypatch.context() as patched:
        patched.setattr(importing._ProgressBar, "add", lambda *_: laptop.write({"data/films/0": "written"}))
        assert "./data/films/0 changed while it was sent" in laptop.deploy(ok=False).stderr
    assert not laptop.cluster.json("ls")
    laptop.write(FILMS).deploy()
    assert laptop.seen("/data") == files_in(laptop.folder / "data")


def test_it_is_sent_again_if_its_host_failed_at_the_last_step(laptop, monkeypatch):
    laptop.compose("./data:/data").write(FILMS)
    with monkeypatch.context() as patched:
        patched.setattr("storage.volume_import.put_in_place", Mock(side_effect=OSError("the disk fails")))
        assert "the disk fails" in laptop.deploy(ok=False).stderr
    laptop.deploy()
    assert laptop.seen("/data") == files_in(laptop.folder / "data")


def test_it_is_not_sent_again_after_a_deploy_that_failed(laptop, monkeypatch):
    laptop.compose("./data:/data").write(FILMS)
    with monkeypatch.context() as patched:
        patched.setattr("cli.commands.deploy.send", Mock(side_effect=KeyboardInterrupt))
        laptop.deploy(ok=False)
    assert "Sending" not in laptop.deploy().stdout
    assert laptop.seen("/data") == files_in(laptop.folder / "data")


@pytest.mark.parametrize("stateful", [False, True])
def test_it_goes_to_a_host_that_its_service_may_run_on(make_cluster, stateful):
    cluster = make_cluster(hosts=1, workers=2)
    cluster.load_image()
    placement = {"placement": {"constraints": [f"node.hostname == {cluster.hosts[2].name}"]}}
    laptop = Copy(cluster, cluster.folder / "laptop")
    laptop.compose("./data:/data", deploy=placement, **{"x-fairway": {"stateful": stateful}}).write(FILMS).deploy()
    assert laptop.container().host is cluster.hosts[2] and laptop.seen("/data") == files_in(laptop.folder / "data")
    assert "Sending" not in laptop.deploy().stdout


def test_local_data_that_have_grown_do_not_stop_a_deploy(laptop):
    laptop.compose("./data:/data").write({"data/.gitkeep": ""}).deploy()
    write(laptop.mounted("/data"), {"rows": "production"})
    assert "differ in films/0" in laptop.write(FILMS).deploy().stderr
    assert laptop.seen("/data") == {".gitkeep": b"", "rows": b"production"}
