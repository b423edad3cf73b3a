"""Looking for SCTP loads no kernel module."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from net import features


@pytest.mark.parametrize(
    ("protocols", "modprobe", "found"),
    [
        ("TCP 2048\nSCTP 1400\n", None, True),
        ("TCP 2048\n", None, False),
        ("TCP 2048\n", "echo insmod /lib/modules/udp_tunnel.ko; echo insmod /lib/modules/sctp.ko", True),
        ("TCP 2048\n", "echo insmod /lib/modules/udp_tunnel.ko; echo install /bin/true", False),
        ("TCP 2048\n", "exit 0", False),  # blacklisted
        ("TCP 2048\n", "exit 1", False),
    ],
)
def test_sctp_is_loaded_or_could_be(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, protocols: str, modprobe: str | None, found: bool
) -> None:
    (tmp_path / "protocols").write_text(protocols)
    if modprobe is not None:
        (tmp_path / "modprobe").write_text(f'#!/bin/sh\n[ "$1" = --dry-run ] || exit 9\n{modprobe}\n')
        (tmp_path / "modprobe").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(features, "PROTOCOLS", tmp_path / "protocols", raising=False)
    monkeypatch.setattr(socket, "socket", lambda *_: pytest.fail("a socket makes the kernel load the module"))
    assert (features.SCTP not in features.missing_optional_features(True)) == found
