"""The next build of Fairway, as tests need one: this tree with what a next version may bring.

- a version of its own, and one feature level more;
- a new field in a stored object that is only data (`Service.scaled_by`), set by whichever leader is of this build;
- a new table (`future_notices`), which needs the new level. Its leader tries to write one every second, also while the
  cluster is not ready for it: what holds it back is what the tests are about.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from proto.rules.levels import FEATURE_LEVEL

ROOT = Path(__file__).parents[2]
PACKAGES = ("proto", "raft", "net", "storage", "runtime", "daemon")
VERSION = "99.0.0"
LEVEL = FEATURE_LEVEL + 1
GENERATE_SECONDS_MAX = 60

EDITS = {
    "proto/rules/levels.py": [(f"\nFEATURE_LEVEL = {FEATURE_LEVEL}", f"\nFEATURE_LEVEL = {LEVEL}")],
    "proto/objects.proto": [
        (
            "message Service {\n",
            "message FutureNotice { Meta meta = 1; string text = 2; }\n\n"
            "message Service {\n  string scaled_by = 90000;\n",
        ),
    ],
    "raft/schema.py": [
        (
            '    Kind(objects.Tenant, "tenants"',
            f'    Kind(objects.FutureNotice, "future_notices", Owner.CLUSTER, level={LEVEL}),\n'
            '    Kind(objects.Tenant, "tenants"',
        )
    ],
    "daemon/workloads/commands/services.py": [
        (
            "    after.spec.replicas = replicas\n",
            '    after.spec.replicas = replicas\n    after.scaled_by = f"build {0}"\n'.replace("{0}", VERSION),
        )
    ],
    "daemon/leader/feature_level/controller.py": [
        ("    if not may_rise", "    await _give_notice(writer)\n    if not may_rise"),
        ("    return feature_level_of(store) < FEATURE_LEVEL", "    return True"),
        (
            "async def raise_feature_level",
            "async def _give_notice(writer: Writer) -> None:\n"
            "    from daemon.node.errors import Refused\n"
            "    from proto import objects_pb2 as objects\n\n"
            '    notice = objects.FutureNotice(meta=objects.Meta(id="n", name="n"), text="all understand this")\n'
            "    if writer.store.get(objects.FutureNotice, 'n') is None:\n"
            "        try:\n"
            "            await writer.commit(lambda draft: draft.create(notice))\n"
            "        except Refused as refused:\n"
            '            logger.warning("no notice yet: %s", refused.message)\n\n\n'
            "async def raise_feature_level",
        ),
    ],
}


def make(folder: Path) -> Path:
    """Makes the build in `folder`, which must not exist, and returns it. AssertionError where this tree has changed
    so much that an edit does not fit any more."""
    for package in PACKAGES:
        shutil.copytree(ROOT / package, folder / package)  # with the bytecode, which holds for all that is not edited
    for name, edits in EDITS.items():
        text = (folder / name).read_text()
        for before, after in edits:
            assert text.count(before) == 1, f"{name} has {text.count(before)} times {before!r}, not once: mend EDITS"
            text = text.replace(before, after)
        (folder / name).write_text(text)
    about = folder / "fairway.egg-info"
    about.mkdir()
    (about / "PKG-INFO").write_text(f"Metadata-Version: 2.1\nName: fairway\nVersion: {VERSION}\n")
    environment = dict(os.environ, PYTHONPATH=str(folder))
    environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"
    subprocess.run(
        [sys.executable, "-m", "proto.generate"],
        cwd=folder,
        env=environment,
        check=True,
        timeout=GENERATE_SECONDS_MAX,
    )
    return folder
