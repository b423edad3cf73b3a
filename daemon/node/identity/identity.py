"""Stores this host's identity: its key and certificate, the cluster's CA and key, and the voters to reconnect to.

The folder holds node.key, cluster.key (voters) and cluster.json with mode 0600, and node.crt and ca.crt. The cluster
key encrypts the secrets in the store. While the CA and that key are being replaced (a "rotation"), ca.crt holds two CAs
and cluster.key two keys. cluster.json is written last: without it the host belongs to no cluster. The file `spare` has
a copy of all five.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from cryptography import x509

from daemon.node.identity import certificates, keys, spare
from proto.formats.authorities import issuer_among
from proto.process import durable

KNOWN_NODES_MAX = 64  # a host keeps the addresses of this many voters
_FORMAT = 1
KEY_FILE = "node.key"
CERTIFICATE_FILE = "node.crt"
CA_FILE = "ca.crt"
CLUSTER_KEY_FILE = "cluster.key"
CLUSTER_FILE = "cluster.json"
FILE_MODES = {KEY_FILE: 0o600, CERTIFICATE_FILE: 0o644, CA_FILE: 0o644, CLUSTER_KEY_FILE: 0o600, CLUSTER_FILE: 0o600}
# In a cluster with several sites, the hosts needed to reach the leader (daemon/network/sites/roster.py).
ROSTER_FILE = "roster.pb"


class IdentityBroken(ValueError):
    """The folder holds an identity that cannot be used."""


@dataclass(frozen=True)
class KnownNode:
    """Describes a voter to reconnect to."""

    node_id: str
    name: str
    address: str
    api_port: int
    raft_port: int
    join_port: int


@dataclass(frozen=True)
class Membership:
    """Holds the contents of cluster.json."""

    cluster_id: str
    cluster_name: str
    node_id: str
    node_name: str
    voter: bool  # whether Raft runs here; the Raft log decides whether the host currently has a vote
    address: str  # the host's own network address at the time it joined
    nodes: tuple[KnownNode, ...] = ()


class Identity:
    """Holds the identity of a host that belongs to a cluster.

    Each method that changes it replaces one file, and is durable when it returns. TLS contexts and credentials are
    in daemon/node/identity/tls.py.
    """

    def __init__(
        self,
        folder: Path,
        membership: Membership,
        key: keys.PrivateKey,
        certificate: x509.Certificate,
        ca_pem: bytes,
        cluster_key: bytes | None,
    ) -> None:
        """`ca_pem` has the CAs to trust, oldest first. Raises ValueError if the parts do not belong together."""
        if membership.voter != (cluster_key is not None):
            raise ValueError("a voter has the cluster's key, and nobody else has")
        self.folder = folder
        self.membership = membership
        self.key = key
        self.authorities = x509.load_pem_x509_certificates(ca_pem)
        self.ca_pem = ca_pem
        self.cluster_key = cluster_key
        self._require_own_certificate(certificate)
        self.certificate = certificate
        self.generation = 0  # counts changes of the certificate and the CAs since the daemon started
        self._spare_lock = threading.Lock()  # `remember` runs in a thread

    @property
    def cluster_id(self) -> str:
        return self.membership.cluster_id

    @property
    def node_id(self) -> str:
        return self.membership.node_id

    @property
    def key_path(self) -> Path:
        return self.folder / KEY_FILE

    @property
    def certificate_path(self) -> Path:
        return self.folder / CERTIFICATE_FILE

    @property
    def ca_certificate(self) -> x509.Certificate:
        """Returns the newest trusted CA."""
        return self.authorities[-1]

    def issuer_of(self, certificate: x509.Certificate) -> x509.Certificate | None:
        """Returns the trusted CA that issued `certificate`, or None."""
        return issuer_among(certificate, self.authorities)

    @classmethod
    def load(cls, folder: Path) -> Identity | None:
        """Loads the identity in `folder`, or returns None if the host has no cluster. Raises IdentityBroken."""
        try:
            membership = _membership_from((folder / CLUSTER_FILE).read_bytes())
        except FileNotFoundError:
            return None
        except (OSError, ValueError, TypeError, KeyError) as error:
            raise IdentityBroken(f"{folder / CLUSTER_FILE} cannot be read: {error}") from error
        try:
            cluster_key = (folder / CLUSTER_KEY_FILE).read_bytes() if membership.voter else None
            return cls(
                folder,
                membership,
                keys.load_private_key((folder / KEY_FILE).read_bytes()),
                certificates.load_certificate((folder / CERTIFICATE_FILE).read_bytes()),
                (folder / CA_FILE).read_bytes(),
                cluster_key,
            )
        except (OSError, ValueError) as error:
            raise IdentityBroken(f"the identity in {folder} is damaged: {error}") from error

    def write_keys(self) -> None:
        """Writes all but cluster.json: enough for TLS, but the host belongs to no cluster yet.

        Raises OSError. The first host of a cluster calls `save` once its first transaction is durable.
        """
        _prepare_folder(self.folder)
        # A repair from the old spare copy would undo an interrupted save.
        (self.folder / spare.FILE).unlink(missing_ok=True)
        durable.write(self.key_path, keys.private_key_pem(self.key), 0o600)
        durable.write(self.certificate_path, certificates.certificate_pem(self.certificate), 0o644)
        durable.write(self.folder / CA_FILE, self.ca_pem, 0o644)
        if self.cluster_key is not None:
            durable.write(self.folder / CLUSTER_KEY_FILE, self.cluster_key, 0o600)

    def save(self) -> None:
        """Writes everything; when it returns, the host belongs to the cluster. Raises OSError."""
        self.write_keys()
        self._write_membership(self.membership)
        self.write_spare()

    def write_spare(self) -> None:
        """Writes the spare copy (spare.py) from memory, since the files may have been damaged after loading."""
        with self._spare_lock:
            files = {
                KEY_FILE: keys.private_key_pem(self.key),
                CERTIFICATE_FILE: certificates.certificate_pem(self.certificate),
                CA_FILE: self.ca_pem,
                CLUSTER_KEY_FILE: self.cluster_key,
                CLUSTER_FILE: _membership_json(self.membership),
            }
            spare.write(self.folder, {name: content for name, content in files.items() if content is not None})

    def renew(self, certificate_pem: bytes, now_unix_ms: int) -> None:
        """Swaps in a new certificate for the same key; the next TLS handshake uses it.

        Raises ValueError, and keeps the old certificate, if the new one has another key, CA, cluster or node, or is not
        valid now. Raises OSError if it cannot be written.
        """
        certificate = certificates.load_certificate(certificate_pem)
        certificates.check_issued_by(certificate, self.issuer_of(certificate) or self.ca_certificate, now_unix_ms)
        self._require_own_certificate(certificate)
        # The key never changes, so renaming this one file swaps the certificate atomically.
        durable.write(self.certificate_path, certificate_pem, 0o644)
        self.certificate = certificate
        self.generation += 1
        self.write_spare()

    def trust(self, ca_pem: bytes) -> None:
        """Trusts these CAs from the next handshake on, even if the write fails. Raises ValueError, OSError."""
        self.authorities = x509.load_pem_x509_certificates(ca_pem)
        self.ca_pem = ca_pem
        self.generation += 1
        durable.write(self.folder / CA_FILE, ca_pem, 0o644)
        self.write_spare()

    def use_cluster_key(self, cluster_key: bytes) -> None:
        """Switches to this cluster key at once, even if the write fails. Raises OSError."""
        self.cluster_key = cluster_key
        durable.write(self.folder / CLUSTER_KEY_FILE, cluster_key, 0o600)
        self.write_spare()

    def prepare_voter(self, cluster_key: bytes) -> None:
        """Writes the cluster key of a promoted worker. `load` ignores it until `change_role`. Raises OSError."""
        durable.write(self.folder / CLUSTER_KEY_FILE, cluster_key, 0o600)

    def change_role(self, cluster_key: bytes | None) -> None:
        """Makes this the identity of a voter with the prepared key, or with None that of a worker. Raises OSError.

        The change is one atomic rename, so a crash leaves either the old role or the new one.
        """
        new_membership = replace(self.membership, voter=cluster_key is not None)
        self._write_membership(new_membership)
        self.membership = new_membership
        self.cluster_key = cluster_key
        self.write_spare()

    def remember(self, nodes: Sequence[KnownNode], node_name: str | None = None) -> None:
        """Saves the addresses of up to KNOWN_NODES_MAX voters, and the host's name. Raises OSError."""
        old_membership = self.membership
        new_membership = Membership(
            old_membership.cluster_id,
            old_membership.cluster_name,
            old_membership.node_id,
            old_membership.node_name if node_name is None else node_name,
            old_membership.voter,
            old_membership.address,
            tuple(nodes[:KNOWN_NODES_MAX]),
        )
        if new_membership != old_membership:
            self._write_membership(new_membership)
            self.membership = new_membership
            self.write_spare()

    def forget(self) -> None:
        """Removes the certificates and keys when the host leaves its cluster, the spare and cluster.json first."""
        for name in (spare.FILE, CLUSTER_FILE, CLUSTER_KEY_FILE, CERTIFICATE_FILE, CA_FILE, KEY_FILE, ROSTER_FILE):
            (self.folder / name).unlink(missing_ok=True)
        durable.sync(self.folder)

    def _require_own_certificate(self, certificate: x509.Certificate) -> None:
        peer = certificates.parse_peer(certificates.certificate_der(certificate), self.cluster_id)
        if peer != certificates.PeerIdentity(certificates.PeerKind.NODE, self.node_id):
            raise ValueError(f"the certificate is for {peer.actor}, not for node/{self.node_id}")
        if certificate.public_key() != self.key.public_key():
            raise ValueError("the certificate is for another key than this host's")

    def _write_membership(self, membership: Membership) -> None:
        durable.write(self.folder / CLUSTER_FILE, _membership_json(membership), 0o600)


def load_or_create_key(folder: Path) -> keys.PrivateKey:
    """Returns the host's key for joining. A key from an earlier attempt is reused, which keeps the node id.

    Raises IdentityBroken if an existing key is unreadable, and OSError.
    """
    path = folder / KEY_FILE
    try:
        return keys.load_private_key(path.read_bytes())
    except FileNotFoundError:
        pass
    except ValueError as error:
        raise IdentityBroken(f"{path} is damaged: {error}. Remove it; the host then gets a new id.") from error
    key = keys.new_private_key()
    _prepare_folder(folder)
    durable.write(path, keys.private_key_pem(key), 0o600)
    return key


def forget_key(folder: Path) -> None:
    """Removes the key of a host without a cluster, so that it next joins as a new node. Raises OSError."""
    (folder / KEY_FILE).unlink(missing_ok=True)


def _prepare_folder(folder: Path) -> None:
    durable.make_folder(folder, 0o700)
    folder.chmod(0o700)


def _membership_json(membership: Membership) -> bytes:
    return json.dumps({"format": _FORMAT, **asdict(membership)}, indent=2).encode() + b"\n"


def _membership_from(data: bytes) -> Membership:
    document = json.loads(data)
    if not isinstance(document, dict) or document.pop("format", None) != _FORMAT:
        raise ValueError("it was written by another version of Fairway")
    document["nodes"] = tuple(KnownNode(**node) for node in document.get("nodes", ()))
    return Membership(**document)
