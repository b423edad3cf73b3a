"""Detects state on disk that forbids an automatic join: the host has left a cluster, or is a copy of another host.

Two small files in the state folder record this. Only hosts with `[join] addresses` write them. All methods block.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from daemon.node.config.sections import Config
from daemon.node.host import saved_view
from daemon.node.identity.identity import Identity, forget_key
from proto.process import durable


class EarlierState:
    def __init__(self, config: Config, machine_id: Callable[[], str]) -> None:
        self._config = config
        self._machine_id = machine_id
        self._folder = config.host.state_folder
        self._left_marker = self._folder / "left-cluster"  # holds the cluster's name
        self._machine_id_file = config.identity_folder / "machine"  # id of the machine that made the host's key

    def note_left(self, cluster_name: str) -> None:
        """Records that the host has left its cluster.

        Call it before removing the identity, so that a crash in between cannot make the host rejoin automatically.
        """
        if self._config.join.addresses:
            with contextlib.suppress(OSError):  # on a full disk, an empty file is enough
                self._left_marker.touch()
                durable.write(self._left_marker, cluster_name.encode(), 0o600)
        self._machine_id_file.unlink(missing_ok=True)

    def note_entered(self) -> None:
        self._left_marker.unlink(missing_ok=True)

    def obstacle(self) -> str:
        """Returns why this host, which is in no cluster, must not join one automatically, or "" if it may."""
        with contextlib.suppress(FileNotFoundError):
            name = self._left_marker.read_text(errors="replace")
            return (
                f"it left the cluster {name or 'that it was in'}, or was removed from it. To let it join again as a "
                f"new host, delete {self._left_marker}"
            )
        leftovers = [path for name in ("raft", *saved_view.FILES) if (path := self._folder / name).exists()]
        if leftovers and not self._machine_id_file.exists():
            paths = ", ".join(map(str, leftovers))
            return f"it has state of an earlier cluster. If that is no longer needed, delete {paths}"
        return ""

    def claim_key(self) -> None:
        """Discards a key that was made on another machine, before a join attempt.

        Such a key came with a disk image. A node's id is derived from its key, so all clones would join as one node.
        """
        if self._recorded_machine_id() != self._machine_id():
            forget_key(self._config.identity_folder)
            durable.make_folder(self._config.identity_folder, 0o700)
            self._record_machine_id()

    def copy_problem(self, identity: Identity, has_its_address: bool) -> str:
        """Returns a message if `identity` belongs to another host, or else "".

        Neither new hardware nor a new address alone indicates a copy: a copy that runs beside its original has both.
        """
        if self._recorded_machine_id() in (None, self._machine_id()):
            return ""
        if has_its_address:
            with contextlib.suppress(OSError):
                self._record_machine_id()
            return ""
        return (
            f"its disk is a copy of that of {identity.membership.node_name}: the machine and the address are not those "
            f"that joined. To join as a new host, run `fairway leave` on it. "
            f"If this is {identity.membership.node_name} itself, delete {self._machine_id_file} and restart fairwayd"
        )

    def _recorded_machine_id(self) -> str | None:
        try:
            return self._machine_id_file.read_text(errors="replace")
        except FileNotFoundError:
            return None

    def _record_machine_id(self) -> None:
        durable.write(self._machine_id_file, self._machine_id().encode(), 0o600)
