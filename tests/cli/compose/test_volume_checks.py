"""`render -q` refuses the uses of volumes that every cluster would refuse."""

from __future__ import annotations

import json

import pytest

from cli.main import main

VOLUMES = {
    "a": {},
    "b": {},
    "theirs": {"external": True},
    "copied": {"driver": "image", "x-fairway": {"size": "1g", "copies": 1}},
}


def db(*mounts, backup="postgres", **keys):
    return {"image": "postgres", "volumes": mounts, "x-fairway": {"backup": backup}, **keys}


@pytest.mark.parametrize(
    ("services", "words"),
    [
        ([db("a:/a")], ""),
        ([db("./data:/a")], ""),  # a deploy makes it a volume
        ([db()], "mounts no volume"),
        ([db("a:/a", backup={"recipe": "postgres", "volume": "b"})], "mounts no volume b"),
        ([db("a:/a", "b:/b")], "several volumes"),
        ([db("a:/a:ro")], "read-only"),
        ([db("./data:/a", deploy={"mode": "replicated-job"})], "needs a running task"),
        ([db("a:/a"), db("a:/a")], "as services.s0 does"),
        ([db("theirs:/a", deploy={"mode": "global"})], "leave external out"),
        ([db("copied:/a") | {"x-fairway": {"on_disconnect": "keep"}}], "cannot be keep with volume"),
    ],
)
def test_render(tmp_path, capsys, services, words):
    app = {"name": "shop", "services": {f"s{n}": each for n, each in enumerate(services)}, "volumes": VOLUMES}
    (file := tmp_path / "compose.yaml").write_text(json.dumps(app))
    assert main(["render", "-q", "-f", str(file)]) == bool(words)
    assert words in capsys.readouterr().err
