"""Handles a former member whose identity is damaged or missing, and which waits for an operator. All calls block.

The *identity* is the host's key, certificate and membership on disk. The *saved view* is its copy of the cluster's
state on disk.
"""

from __future__ import annotations

import contextlib
import logging
import os

from daemon.node.config.sections import Config
from daemon.node.host import saved_view
from daemon.node.host.state_advice import identity_advice, with_advice
from daemon.node.host.view import HostView
from daemon.node.identity.identity import KEY_FILE, Identity, IdentityBroken
from daemon.node.identity.keys import load_private_key
from daemon.node.identity.repair import keep_copy, load_repaired
from daemon.server.local.state_disk import StateDisk
from daemon.server.machine import Machine
from proto.objects_pb2 import NODE_ROLE_VOTER, Node
from proto.process import damaged
from proto.rules.host_names import node_name_from_hostname
from spec.pages import Page

logger = logging.getLogger(__name__)


class LostIdentity:
    """Detects a lost identity. `damage` says why the one on disk is unusable, and is empty if it is fine or absent.

    `elsewhere` is set while the state is known to be on a disk or in a folder that the host is not using.
    """

    def __init__(self, config: Config, machine: Machine) -> None:
        self.damage = ""
        self.elsewhere = ""
        self.disk = StateDisk(config.host, machine.versions().folder, machine.system.machine_id)
        self._config = config
        self._machine = machine
        self._state_folder = config.host.state_folder
        self._has_saved_damaged_identity = False

    def check_disk(self) -> str:
        """Updates `elsewhere`, and returns it."""
        self.elsewhere = self.disk.why_elsewhere(has_identity=os.path.lexists(self._config.identity_folder / KEY_FILE))
        return self.elsewhere

    def load(self) -> Identity | None:
        try:
            identity = None if self.check_disk() else load_repaired(self._config.identity_folder)
        except IdentityBroken as error:
            identity = None
            self.damage = str(error)
        if identity is None and (problem := self.problem()):
            logger.error("this host stays out of its cluster: %s", problem)
        return identity

    def is_lost(self) -> bool:
        """Returns whether this host, which is running in no cluster, has lost its identity.

        A saved view or a record of its disk shows that it was a member, because a host that leaves deletes both.
        """
        return bool(self.damage) or self._has_view() or self.disk.record() is not None

    def problem(self) -> str:
        """Returns the cause and how to recover, or "" unless `is_lost`."""
        return with_advice(self.cause(), self.advice()) if self.is_lost() else ""

    def cause(self) -> str:
        if self.elsewhere or self.damage:
            return self.elsewhere or self.damage
        if not self._has_view() and (record := self.disk.record()) is not None:
            return (
                f"it is {record.node_name} of the cluster {record.cluster_name}, but {self._state_folder} has no state"
            )
        return f"its identity is missing from {self._config.identity_folder}"

    def advice(self) -> str:
        if self.elsewhere or not (self.damage or self._has_view()):
            moved = "" if self.elsewhere else "if you have moved it, set state_folder in [host] and restart fairwayd; "
            return f"{moved}if the state is lost for good, see {Page.DISK_MOVE}"
        local_node, other_nodes = self._nodes()
        addresses = [other.public_address or other.address for other in other_nodes if other.role == NODE_ROLE_VOTER]
        was_alone = local_node is not None and local_node.role == NODE_ROLE_VOTER and not addresses
        return identity_advice(self.name(), min(addresses, default=""), was_alone)

    def name(self) -> str:
        """Returns the best guess at this host's former node name."""
        if (local_node := self._nodes()[0]) is not None:
            return local_node.meta.name
        if (record := self.disk.record()) is not None:
            return record.node_name
        return self._config.host.name or node_name_from_hostname(self._machine.system.hostname())

    def prepare_replacement(self) -> None:
        """Prepares for a new identity. A readable key is kept, and with it the node id. Raises OSError."""
        if not self.damage:
            return
        if not self._has_saved_damaged_identity:
            logger.warning("the damaged identity is kept in %s", keep_copy(self._config.identity_folder))
            self._has_saved_damaged_identity = True
        key = self._config.identity_folder / KEY_FILE
        with contextlib.suppress(FileNotFoundError):
            try:
                load_private_key(key.read_bytes())
            except ValueError:
                key.unlink()

    def set_state_aside(self) -> None:
        """Sets aside the old identity's Raft state and removes its view, before a new one is saved. Raises OSError."""
        if self.is_lost():
            if new_path := damaged.set_aside(self._state_folder / "raft"):
                logger.warning("the state that this host had under its old identity is kept in %s", new_path)
            for name in saved_view.FILES:
                (self._state_folder / name).unlink(missing_ok=True)

    def give_up(self) -> None:
        """Sets aside the identity and the state, which makes this a new host. Raises OSError."""
        self.set_state_aside()
        damaged.set_aside(self._config.identity_folder)
        self.disk.forget()
        with contextlib.suppress(FileNotFoundError):  # a bare mount point was left as it was until now
            self._state_folder.chmod(0o700)
        self.forget()

    def forget(self) -> None:
        self.damage = self.elsewhere = ""
        self._has_saved_damaged_identity = False

    def _has_view(self) -> bool:
        return (self._state_folder / saved_view.SNAPSHOT_FILE).exists()

    def _nodes(self) -> tuple[Node | None, list[Node]]:
        """Returns this host's node and the other nodes, from the saved view."""
        view = HostView()
        view.restore(*saved_view.SavedView(self._state_folder).load())
        matches = [node for node in view.nodes if node.address and self._machine.sockets.is_own_address(node.address)]
        local_node = matches[0] if len(matches) == 1 else None  # sites can have the same private addresses
        return local_node, [node for node in view.nodes if node is not local_node]
