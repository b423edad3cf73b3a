"""Decides whether the cluster accepts a package for an upgrade. Pure.

The signature covers the package's digest, and each host compares the file with the digest before it unpacks anything.
"""

from __future__ import annotations

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from daemon.node.errors import Kind, Refused
from daemon.state.images import SHARED, image_of_digest
from proto.formats.packages import signed_text
from proto.formats.shipped_files import is_digest
from proto.packages_pb2 import FairwayPackage, Signer
from raft.store import Store
from spec.formatting import names_text
from spec.signers import raw_key

NAME_CHARACTERS_MAX = 255
SIGNATURE_BYTES = 64


def admit_package(store: Store, package: FairwayPackage, *, dry_run: bool) -> None:
    """Raises Refused unless the package is valid, signed if required, and uploaded (not needed for a dry run)."""
    has_valid_name = 0 < len(package.name) <= NAME_CHARACTERS_MAX and package.name.isprintable()
    if not has_valid_name or not is_digest(f"sha256:{package.sha256}"):
        raise Refused("a package needs a name and its SHA-256")
    if len(package.signature) not in (0, SIGNATURE_BYTES):
        raise Refused(f"{package.name}.sig is no Ed25519 signature, which has {SIGNATURE_BYTES} bytes")
    signers = list(store.table(Signer))
    if signers and not any(_has_signed(signer, package) for signer in signers):
        names = names_text(sorted(signer.meta.name for signer in signers), "signers")
        problem = "is of another key or another file" if package.signature else "is missing"
        raise Refused(
            f"a signer of this cluster ({names}) must have signed the package, and {package.name}.sig {problem}",
            Kind.NOT_POSSIBLE,
        )
    if not dry_run and image_of_digest(store, (SHARED,), package.files_digest) is None:
        raise Refused(f"{package.name} has not been uploaded; try again", Kind.NOT_FOUND)


def _has_signed(signer: Signer, package: FairwayPackage) -> bool:
    key = Ed25519PublicKey.from_public_bytes(raw_key(signer.public_key))
    try:
        key.verify(package.signature, signed_text(package.sha256))
    except InvalidSignature:
        return False
    return True
