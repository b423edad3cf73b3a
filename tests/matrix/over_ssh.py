"""`init` and `host add` over ssh: with sudo, from a repository and from a file, and again after failures."""

from __future__ import annotations

import json
from pathlib import Path

from tests.matrix.laptop import REPOSITORY, Laptop, laptop_and_servers, release
from tests.matrix.versions import versions

# The provider has turned apt's recommendations off, and its mirror has a stand-in for restic.
WITHOUT_RESTIC = """set -e
dpkg --purge restic
echo 'APT::Install-Recommends "false";' >/etc/apt/apt.conf.d/zz-provider
mkdir -p /srv/mirror/restic/DEBIAN
cd /srv/mirror
printf '%s\\n' 'Package: restic' 'Version: 1' 'Architecture: all' 'Maintainer: a <a@localhost>' 'Description: a' |
    tee restic/DEBIAN/control >Packages
dpkg-deb --build restic
printf '%s\\n' 'Filename: ./restic.deb' "Size: $(stat -c %s restic.deb)" >>Packages
echo "SHA256: $(sha256sum <restic.deb | cut -c-64)" >>Packages
echo 'deb [trusted=yes] file:/srv/mirror ./' >/etc/apt/sources.list
"""


def run(debian: str, folder: Path) -> dict[str, str]:
    with laptop_and_servers(debian, release(folder), folder) as laptop:
        set_up(laptop)
        return versions(laptop.lab, "host-1", "runc")


def set_up(laptop: Laptop) -> None:
    def says(line: str, words: str, status: int = 0) -> None:
        said = laptop.type(f"fairway {line}", status)
        print(f"$ fairway {line}\n{said}", flush=True)
        assert words in said

    shell, source, package = laptop.servers.shell, laptop.source, next(laptop.dist.glob("*.deb"))
    shell("host-1", "ufw limit 22/tcp && ufw allow 7443/tcp && ufw --force enable")
    shell("host-2", WITHOUT_RESTIC)
    shell("host-3", "mv /usr/bin/python3 /usr/bin/python3.away")
    says(f"init root@host-1 anna@host-2 root@host-3 --from {source}", "to any port 7445 proto tcp", 3)
    shell("host-3", "mv /usr/bin/python3.away /usr/bin/python3")
    for host in laptop.servers.hosts:
        shell(host, "test ! -e /usr/lib/fairway")
    shell("host-1", "ufw allow 7445/tcp")
    says("init root@host-1", "pip could not download from PyPI", 1)
    says(f"init bob@host-1 --from {source}", "sudo without a password", 1)
    other_key = shell("host-1", "cat /etc/apt/trusted.gpg.d/debian-archive-bookworm-stable.asc")
    (laptop.folder / "other.asc").write_text(other_key)
    says(f"init root@host-1 --from {REPOSITORY} --repository-key other.asc", "is not signed", 1)
    shell("host-1", "test ! -e /etc/apt/sources.list.d/fairway.list")
    says(f"init anna@host-1 --name prod --from {source}", "The cluster prod is up")
    says(f"init anna@host-1 --name prod --from {source}", "already in the cluster")
    says("init anna@host-1 --name other", "it is in the cluster prod", 1)
    laptop.type("rm -r config")
    says("init root@host-1 --name prod", "the context prod")
    says(f"node add anna@host-2 --from {package} --name host-1", "host-1", 1)
    shell("host-2", "test ! -e /usr/lib/fairway")
    shell("host-1", "ufw delete allow 7445/tcp")
    print(laptop.type(f"! fairway node add anna@host-2 --from {package} --no-port-check"))  # installs, but cannot join
    assert shell("host-2", "dpkg-query -W -f '${Version}' restic") == "1"
    assert "revoked" in laptop.type("fairway host token ls")
    shell("host-1", "ufw allow 7445/tcp")
    shell("host-3", f"curl -so /root/f.deb {REPOSITORY}/pool/{package.name} && dpkg --unpack /root/f.deb")
    says(f"node add anna@host-2 root@host-3 --from {source} --label disk=ssd", "root@host-3 joined as a voter")
    says("node add root@host-2 root@host-3", "root@host-3 is already in the cluster")
    laptop.servers.wait_whole()
    assert len(json.loads(laptop.type("fairway status -o json"))["voters"]) == 3
    assert "ssd" in laptop.type("fairway host show host-2")
    assert "LESSER GENERAL PUBLIC" in shell("host-2", "cat /usr/share/doc/fairway/third-party-licenses.txt")
