"""Debian testing as a stand-in for Ubuntu: with Rust's coreutils, networkd, and needrestart, which does not ask."""

from __future__ import annotations

import shlex

from lab import images
from tests.matrix.booted import APP, APT, Booted

RELEASE = "testing"
_PREPARATION = f"""set -e
{APT} install /opt/ubuntu/*.deb
echo '$nrconf{{restart}} = "a";' >/etc/needrestart/conf.d/automatic.conf
for program in /usr/lib/cargo/bin/coreutils/*; do
    [ ! -e "/usr/bin/${{program##*/}}" ] || busybox ln -sf "$program" /usr/bin/
done
systemctl start systemd-networkd
"""
_REPLACE_LIBRARY = f"{APT} install --reinstall /opt/ubuntu/libssl*.deb"


def prepare(hosts: Booted) -> None:
    for host in hosts.hosts:
        hosts.shell(host, _PREPARATION)
        assert "uutils" in hosts.shell(host, "cp --version")


def disturb(hosts: Booted) -> None:
    hosts.shell("host-1", f"fairway image load {images.build('static-web')}")
    hosts.deploy(APP)
    with hosts.unharmed("a restart of networkd"):
        for host in hosts.hosts:
            hosts.shell(host, "systemctl restart systemd-networkd")
    with hosts.unharmed("a new library, as by unattended-upgrades"):
        before = hosts.unit("host-2", "ssh", "MainPID")
        hosts.shell("host-2", _REPLACE_LIBRARY)
        assert hosts.unit("host-2", "ssh", "MainPID") != before, "needrestart restarted nothing"
    with hosts.unharmed("a maintenance run that replaces a library", moves=True):
        hosts.shell(
            "host-1", f"fairway maintenance run --hosts host-2,host-3 --command {shlex.quote(_REPLACE_LIBRARY)}"
        )
