"""How the files of a project are stored: as an image of one layer, the same bytes wherever it is packed.

The layer is an uncompressed tar archive whose entries are below `TOP`, sorted, with time 0 (hosts give the files the
time at which the image came to the cluster). Its platform is one that no container can be made of.
"""

from __future__ import annotations

import hashlib
import json
import re
import tarfile

REPOSITORY = "fairway.internal/project-files"  # images of this name belong to services, not to people
TOP = "files"
OPERATING_SYSTEM, ARCHITECTURE = "fairway-files", "any"
# The owner of files that belong to whoever packed them: on a host, the user that the container runs as. The largest
# number that a ustar header holds.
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
    """The name in the cluster of the files with this digest."""
    return f"{REPOSITORY}:{manifest_digest.removeprefix('sha256:')}"


def is_project_files(image: str) -> bool:
    """Whether a normalised image name is that of project files."""
    return image.startswith((f"{REPOSITORY}:", f"{REPOSITORY}@"))


def is_digest(text: str) -> bool:
    """Whether it is of the one form of digest that is understood."""
    return _DIGEST.fullmatch(text) is not None


def documents(layer_digest: str, layer_bytes: int) -> tuple[bytes, bytes]:
    """Manifest and configuration of the image with this layer."""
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
    """What stands before and after the layer in an OCI layout that holds the image and names it
    (https://github.com/opencontainers/image-spec/blob/main/image-layout.md)."""
    document = json.loads(manifest)
    layer_digest, layer_bytes = str(document["layers"][0]["digest"]), int(document["layers"][0]["size"])
    digest = digest_of(manifest)
    entry = {
        "mediaType": document["mediaType"],
        "digest": digest,
        "size": len(manifest),
        "annotations": {"org.opencontainers.image.ref.name": image_name(digest)},
    }
    head = _member("oci-layout", b'{"imageLayoutVersion":"1.0.0"}')
    head += _member("index.json", _json({"schemaVersion": 2, "manifests": [entry]}))
    for each in (manifest, config):
        head += _member(_blob(digest_of(each)), each)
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
