"""A cluster is restored from a backup that is older than a move and a snapshot."""

from __future__ import annotations

import pytest

from tests.system.backups import PASSPHRASE, backup, join
from tests.volumes.site import site_with_pools

pytestmark = pytest.mark.lab

COPIED = {"driver": "image", "x-fairway": {"size": "300m", "copies": 1, "interval": "4s"}}


def test_the_data_are_found_where_they_are_now(tmp_path):
    with site_with_pools(tmp_path) as site:
        hosts, passphrase = site.lab.hosts(), site.folder / "passphrase"
        passphrase.write_text(PASSPHRASE)
        for app, volume in (("plain", {}), ("copied", COPIED)):
            site.app(app, {"data": volume})
        site.wait(lambda: site.copied("copied/data"), "it has a copy")
        path, first = backup(site, "backup"), site.home("plain/data")
        for app in ("plain", "copied"):
            site.sh(app, "echo kept > /data/file; sync")
        site.fairway("volume", "move", "plain/data", second := site.other(first))
        site.fairway("volume", "snapshot", "copied/data", "tuesday")
        for host in hosts:
            site.lab.kill(host)

        fresh = site.lab.add_host()
        site.wait(lambda: not site.fairway("status", host=fresh, ok=False).returncode, "the new host answers")
        site.fairway("restore", str(path), "--passphrase-file", str(passphrase), "--yes", host=fresh)
        site.wait(lambda: site.has_quorum(fresh), "the restored cluster works")

        def said(*arguments):
            return site.fairway(*arguments, host=fresh, ok=False).stdout

        for host in (first, site.other(first, second), second):
            site.lab.start(host)
            site.wait(lambda host=host: "belongs to" in site.fairway("init", host=host, ok=False).stderr, "it answers")
            join(site, host, site.lab.address(fresh), said("token", "create", "-q").strip())
            if host == first:
                site.wait(lambda: "its data are missing" in said("ps", "plain"), "the task says why it waits")
            assert "plain/data" not in said("prune", "--volumes")
        for app in ("plain", "copied"):
            site.wait(lambda app=app: site.ready(f"{app}/s", 1, fresh), f"{app} runs again")
            assert said("exec", f"{app}/s", "--", "cat", "/data/file") == "kept\n"
        assert site.home("plain/data", fresh) == second
        site.fairway("volume", "export", "copied/data", "/dev/null", "--snapshot", "tuesday", host=fresh)
