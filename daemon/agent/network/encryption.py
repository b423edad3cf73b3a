"""Reads the cluster's settings for encryption between hosts, and reports this host's keys."""

from __future__ import annotations

import trio

from daemon.agent.reports import Reports
from net.model import Encryption
from net.network import Network
from net.overlay.wireguard_plan import device_port
from proto import objects_pb2 as objects
from proto.host_pb2 import EncryptionReport
from proto.process import ticker

POLL_INTERVAL_S = 1.0  # devices may fail, and be repaired, at any time


def encryption_of(cluster: objects.Cluster) -> Encryption:
    """Returns the cluster's current encryption state: the key epoch for sending, and those for receiving."""
    state = cluster.encryption
    return Encryption(
        sending=state.sending,
        receiving=tuple(state.receiving) or (0,),
        port=cluster.network.wireguard_port or Encryption().port,
    )


def port_of(cluster: objects.Cluster, epoch: int) -> int:
    """Returns the UDP port for the traffic of a key epoch. Epoch 0 is unencrypted VXLAN."""
    return device_port(encryption_of(cluster), epoch) if epoch else cluster.network.vxlan_port


def report_of(public_keys: dict[int, bytes], problem: str) -> EncryptionReport:
    """Builds the report. `public_keys` holds, by epoch, the keys of the devices that are ready to receive."""
    keys = [objects.WireGuardKey(epoch=epoch, public_key=key) for epoch, key in sorted(public_keys.items())]
    return EncryptionReport(keys=keys, problem=problem)


class EncryptionAgent:
    """Reports this host's public keys, and what keeps it from encrypting."""

    def __init__(self, network: Network, reports: Reports) -> None:
        self._network = network
        self._reports = reports
        self._encryption: Encryption | None = None
        self._is_enabled = trio.Event()

    def note(self, encryption: Encryption) -> None:
        """Reports the keys after `encryption` was applied, so that the leader gets them before the confirmation that
        the change is applied."""
        self._encryption = encryption
        if encryption.sending or any(encryption.receiving):
            self._is_enabled.set()
        self._poll()

    async def run(self) -> None:
        """Polls the WireGuard devices until cancelled, once the cluster has asked for any."""
        await self._is_enabled.wait()
        while True:
            await ticker.sleep(POLL_INTERVAL_S)
            self._poll()

    def _poll(self) -> None:
        if self._encryption is None:
            return
        public_keys, problem = self._network.encryption()
        # While the cluster is only preparing to encrypt, a host that cannot do so keeps working as before.
        missing = f"WireGuard, by which hosts send to each other ({problem})" if problem else ""
        self._reports.encryption(report_of(public_keys, problem), missing if self._encryption.sending else "")
