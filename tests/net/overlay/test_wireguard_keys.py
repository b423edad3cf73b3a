"""The daemon reports public keys from its main thread, while another one makes and removes devices."""

from __future__ import annotations

import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from net.overlay.wireguard import WireGuard, _AppliedState
from net.overlay.wireguard_keys import WireGuardKeys

pytestmark = pytest.mark.root

ROTATIONS = 200


def test_public_keys_are_read_while_keys_rotate(tmp_path: Path) -> None:
    keys = WireGuardKeys(tmp_path / "keys")
    wireguard = WireGuard("fw", keys, tmp_path)
    made: dict[int, bytes] = {}

    def rotate() -> None:
        for epoch in range(1, ROTATIONS + 1):
            made[epoch] = keys.public(epoch)
            wireguard._known[f"fww{epoch}"] = _AppliedState(epoch, made[epoch], epoch, wireguard._links._user_space)
            wireguard._known.pop(f"fww{epoch - 1}", None)
            keys.keep_only([epoch])

    with contextlib.closing(wireguard), contextlib.ExitStack() as stack:
        stack.callback(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-5)
        rotating = stack.enter_context(ThreadPoolExecutor(1)).submit(rotate)
        while not rotating.done():
            assert all(key == made[epoch] for epoch, key in wireguard.public_keys().items())
        rotating.result()
        assert wireguard.public_keys() == {ROTATIONS: made[ROTATIONS]}
    assert [path.name for path in (tmp_path / "keys").iterdir()] == [f"epoch-{ROTATIONS}.key"]
