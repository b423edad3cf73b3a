"""What is in a volume stays there: through later starts, imports, exports, moves and a power cut."""

from __future__ import annotations

import json
import os
import subprocess
import tarfile

import pytest

from tests.storage.archives import one_entry
from tests.storage.file_kinds import described, make_all
from tests.volumes.site import site_with_pools

pytestmark = pytest.mark.lab

TAR = ("tar", "--numeric-owner", "--xattrs", "--xattrs-include=*")
SUBVOLUME = """import fcntl, os, struct
fcntl.ioctl(os.open('/data', os.O_RDONLY), 0x5000940E, bytearray(struct.pack('q4088s', 0, b'inner')))"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with site_with_pools(tmp_path_factory.mktemp("pools")) as made:
        yield made


def test_a_later_task_gets_the_folder_of_an_earlier_one(site):
    first = {"image": "shop-api:1", "entrypoint": ["sleep", "1d"], "init": True, "volumes": ["spool:/tmp"]}
    services = {"s": first, "later": {**first, "depends_on": ["s"]}}
    site.deploy(json.dumps({"name": "share", "services": services, "volumes": {"spool": {}}}))
    site.sh("share", "echo seen > /tmp/a")
    assert site.fairway("exec", "share/later", "--", "cat", "/tmp/a").stdout == "seen\n"

    said = site.refused("volume", "export", "share/spool", os.devnull)
    assert "--live" in said and "--snapshot" not in said
    assert "`driver: image` with `filesystem: btrfs`" in site.refused("volume", "snapshot", "share/spool")


def test_a_move_is_refused_with_the_names_of_subvolumes(site):
    site.app("nested", {"data": {"driver": "image", "x-fairway": {"size": "300m", "filesystem": "btrfs"}}})
    site.sh("nested", f'python3 -c "{SUBVOLUME}"; echo precious > /data/inner/row')
    assert "/inner" in site.refused("volume", "move", "nested/data", site.other(site.home("nested/data")))
    assert site.sh("nested", "cat /data/inner/row") == "precious"


def test_an_import_is_complete_after_a_power_cut(site, tmp_path):
    source, path = tmp_path / "source", tmp_path / "archive.tar"
    source.mkdir()
    make_all(source)
    for name in ("pipe-2", "below/pipe"):  # GNU tar does not keep hard links between pipes
        (source / "hard_links" / name).unlink()
    site.fairway("volume", "create", "plain", "--node", "host-3")
    site.fairway("volume", "create", "small", "--node", "host-3", "--driver", "image", "--size", "16m")

    path.write_bytes(one_entry(".", tarfile.SYMTYPE, tmp_path))
    assert "top entry is not a folder" in site.refused("volume", "import", "plain", str(path), "--replace")
    (tmp_path / "large").write_bytes(os.urandom(20 << 20))
    subprocess.run(["tar", "-cf", path, "-C", tmp_path, "large"], check=True)
    assert "`fairway volume grow small SIZE`" in site.refused("volume", "import", "small", str(path))

    subprocess.run([*TAR, "-cSf", path, "-C", source, "."], check=True)
    for name in ("small", "plain"):
        site.fairway("volume", "import", name, str(path), "--replace")
    site.lab.reboot("host-3")
    site.wait_steady()
    for name in ("small", "plain"):
        site.fairway("volume", "export", name, str(path))
        (tmp_path / name).mkdir()
        subprocess.run([*TAR, "-xf", path, "-C", tmp_path / name], check=True, capture_output=True)
        assert described(tmp_path / name) == described(source)
