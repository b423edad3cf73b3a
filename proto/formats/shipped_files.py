"""Stores the files that a Compose project mounts as a reproducible, single-layer OCI image.

The layer is an uncompressed tar archive. Its entries are below `TOP`, sorted, and have an mtime of 0; hosts set the
mtime to the time at which the image reached the cluster. The image names a made-up platform, so that no container can
run from it.
"""

from __future__ import annotations

import hashlib
import json
import re
import tarfile

REPOSITORY = "fairway.internal/project-files"  # Fairway manages these images for services; users do not
TOP = "files"
OPERATING_SYSTEM = "fairway-files"
ARCHITECTURE = "any"
# A placeholder uid and gid for files owned by the user who packed them. Hosts chown these to the container's user. This
# is the largest number that fits in a ustar header.
OWNER_ID = 0o7777777

MOUNT_BYTES_MAX = 100 << 20
MOUNT_FILES_MAX = 10_000
APP_BYTES_MAX = 250 << 20
APP_FILES_MAX = 25_000

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"
_CONFIG_TYPE = "application/vnd.oci.image.config.v1+json"
_LAYER_TYPE = "application/vnd.oci.image.layer.v1.tar"


def image_name(manifest_digest: str) -> str:
    """Returns the cluster's image name for the files with this digest."""
    return f"{REPOSITORY}:{manifest_digest.removeprefix('sha256:')}"


def is_project_files(image: str) -> bool:
    """Returns whether a normalised image name refers to project files."""
    return image.startswith((f"{REPOSITORY}:", f"{REPOSITORY}@"))


def is_digest(text: str) -> bool:
    """Returns whether the text is a SHA-256 digest, the only supported kind."""
    return _DIGEST.fullmatch(text) is not None


def documents(layer_digest: str, layer_bytes: int) -> tuple[bytes, bytes]:
    """Returns the manifest and the configuration of the image with this layer."""
    config = _json(
        {
            "architecture": ARCHITECTURE,
            "os": OPERATING_SYSTEM,
            "rootfs": {"type": "layers", "diff_ids": [layer_digest]},
        }
    )
    manifest = _json(
        {
            "schemaVersion": 2,
            "mediaType": _MANIFEST_TYPE,
            "config": {"mediaType": _CONFIG_TYPE, "digest": digest_of(config), "size": len(config)},
            "layers": [{"mediaType": _LAYER_TYPE, "digest": layer_digest, "size": layer_bytes}],
        }
    )
    return manifest, config


def archive_ends(manifest: bytes, config: bytes) -> tuple[bytes, bytes]:
    """Returns the bytes before and after the layer in an OCI layout archive that holds and names the image.

    See https://github.com/opencontainers/image-spec/blob/main/image-layout.md.
    """
    document = json.loads(manifest)
    layer_digest = str(document["layers"][0]["digest"])
    layer_bytes = int(document["layers"][0]["size"])
    digest = digest_of(manifest)
    entry = {
        "mediaType": document["mediaType"],
        "digest": digest,
        "size": len(manifest),
        "annotations": {"org.opencontainers.image.ref.name": image_name(digest)},
    }
    head = _member("oci-layout", b'{"imageLayoutVersion":"1.0.0"}')
    head += _member("index.json", _json({"schemaVersion": 2, "manifests": [entry]}))
    for content in (manifest, config):
        head += _member(_blob(digest_of(content)), content)
    padding = -layer_bytes % tarfile.BLOCKSIZE
    return head + tar_header(_blob(layer_digest), layer_bytes), bytes(padding + 2 * tarfile.BLOCKSIZE)


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def _json(document: dict[str, object]) -> bytes:
    return json.dumps(document, sort_keys=True, separators=(",", ":")).encode()


def _blob(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"


def _member(name: str, data: bytes) -> bytes:
    return tar_header(name, len(data)) + data + bytes(-len(data) % tarfile.BLOCKSIZE)


def tar_header(name: str, size_bytes: int) -> bytes:
    entry = tarfile.TarInfo(name)
    entry.size = size_bytes
    return entry.tobuf(tarfile.PAX_FORMAT)
