"""Finds the images of an archive: in an OCI layout's index.json, or in manifest.json of `docker save`."""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass, replace
from typing import Any, Protocol

from runtime.errors import InvalidImage, InvalidRequest
from runtime.images import manifests as image_model
from runtime.images.manifests import Blob, Manifest
from runtime.images.names import normalise_reference

IMAGES_MAX = 1_000
INDEX_DEPTH_MAX = 4
# The annotations that name an image. containerd and Docker write the first, and other tools the second.
NAME_ANNOTATIONS = ("io.containerd.image.name", "org.opencontainers.image.ref.name")
# The annotations of attestations and signatures, which Docker lists beside the image that they describe.
REFERRER_ANNOTATIONS = ("io.containerd.manifest.subject", "vnd.docker.reference.digest")


class Members(Protocol):
    """Gives access to an archive's members.

    `document` reads a small member whole. `part` locates a member, and `chunks` reads it from that location.
    """

    def has(self, name: str) -> bool: ...
    def document(self, name: str) -> bytes: ...
    def part(self, name: str) -> Any: ...
    def chunks(self, location: Any) -> Any: ...


@dataclass(frozen=True)
class ArchiveImage:
    """Describes an image found in an archive."""

    name: str
    manifest: Manifest
    documents: dict[str, bytes]  # digest -> manifest and configuration
    members: dict[str, str]  # layer's digest -> member's name


def images(archive: Members, name: str | None, architecture: str) -> list[ArchiveImage]:
    """Returns the archive's images. Raises InvalidImage, WrongArchitecture, or InvalidRequest for a bad name.

    `name` overrides the name in the archive, which must then hold only one image.
    """
    if archive.has("index.json"):
        archive_images = _from_layout(archive, architecture)
    elif archive.has("manifest.json"):
        archive_images = _from_docker(archive)
    else:
        raise InvalidImage("this is not an image archive: it has neither index.json nor manifest.json")
    if not archive_images:
        raise InvalidImage("the archive holds no image")
    if name:
        if len({image.manifest.digest for image in archive_images}) > 1:
            raise InvalidRequest(f"the archive holds {len(archive_images)} images: they cannot all be named {name}")
        archive_images = [replace(archive_images[0], name=name)]
    if not all(image.name for image in archive_images):
        raise InvalidRequest("the archive does not name its image: give it a name")
    return [replace(image, name=normalise_reference(image.name)) for image in archive_images]


def _from_layout(archive: Members, architecture: str) -> list[ArchiveImage]:
    index = image_model.parse_document(archive.document("index.json"), "index.json")
    entries = index.get("manifests")
    if not isinstance(entries, list) or len(entries) > IMAGES_MAX:
        raise InvalidImage("index.json lists no images, or too many")
    tags = _docker_tags(archive)
    groups: dict[str, list[dict[str, Any]]] = {}
    for entry in _image_entries(entries):
        groups.setdefault(_name_in(entry), []).append(entry)
    archive_images = []
    for name, group in groups.items():
        entry = image_model.choose_platform(group, architecture)
        image = _image_of_entry(archive, entry, architecture, INDEX_DEPTH_MAX)
        names = [name] if name else tags.get(image.manifest.config.digest, [""])
        archive_images += [replace(image, name=tag) for tag in names]
    return archive_images


def _image_entries(entries: list[Any]) -> list[dict[str, Any]]:
    return [entry for entry in entries if isinstance(entry, dict) and not _is_referrer(entry)]


def _is_referrer(entry: dict[str, Any]) -> bool:
    annotations = entry.get("annotations")
    return isinstance(annotations, dict) and any(key in annotations for key in REFERRER_ANNOTATIONS)


def _name_in(entry: dict[str, Any]) -> str:
    annotations = entry.get("annotations") or {}
    names = [annotations.get(key) for key in NAME_ANNOTATIONS] if isinstance(annotations, dict) else []
    return next((name for name in names if isinstance(name, str) and name), "")


def _docker_tags(archive: Members) -> dict[str, list[str]]:
    """Maps configuration digests to names, from the manifest.json that Docker adds to a layout."""
    if not archive.has("manifest.json"):
        return {}
    tags = {}
    for entry in _docker_entries(archive):
        names = [name for name in entry.get("RepoTags") or [] if isinstance(name, str)]
        if names:
            config = str(entry.get("Config", "")).rpartition("/")[2].removesuffix(".json")
            tags[f"sha256:{config}"] = names
    return tags


def _image_of_entry(archive: Members, entry: dict[str, Any], architecture: str, depth_left: int) -> ArchiveImage:
    """Follows indexes within the index down to a manifest for this host."""
    blob = image_model.parse_blob(entry, "an entry of the index")
    data = _checked_document(archive, blob)
    document = image_model.parse_document(data, f"blob {blob.digest}")
    kind = document.get("mediaType") or blob.media_type
    if kind in image_model.INDEX_TYPES or "manifests" in document:
        if depth_left == 0:
            raise InvalidImage(f"the archive's indexes are nested deeper than {INDEX_DEPTH_MAX}")
        entries = _image_entries(document.get("manifests") or [])
        exported_entries = [item for item in entries if _is_exported(archive, item)]
        platform_entry = image_model.choose_platform(exported_entries or entries, architecture)
        return _image_of_entry(archive, platform_entry, architecture, depth_left - 1)
    manifest = image_model.parse_manifest(data, blob.media_type)
    documents = {manifest.digest: data, manifest.config.digest: _checked_document(archive, manifest.config)}
    members = {layer.digest: _member(layer.digest) for layer in manifest.layers}
    return ArchiveImage("", manifest, documents, members)


def _is_exported(archive: Members, entry: dict[str, Any]) -> bool:
    """Returns whether the archive contains the entry's image.

    Docker saves the index of all platforms, and perhaps their manifests, but it saves the configuration and layers only
    for the platforms that it has pulled.
    """
    member = _member(str(entry.get("digest")))
    if not archive.has(member):
        return False
    config = image_model.parse_document(archive.document(member), member).get("config")
    return not isinstance(config, dict) or archive.has(_member(str(config.get("digest"))))


def _member(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"


def _checked_document(archive: Members, blob: Blob) -> bytes:
    data = archive.document(_member(blob.digest))
    if len(data) != blob.size_bytes:
        raise InvalidImage(f"blob {blob.digest} has {len(data)} bytes instead of {blob.size_bytes}")
    if image_model.digest_of(data) != blob.digest:
        raise InvalidImage(f"blob {blob.digest} does not match its digest: the archive is damaged")
    return data


def _docker_entries(archive: Members) -> list[dict[str, Any]]:
    try:
        entries = json.loads(archive.document("manifest.json"))
    except (ValueError, RecursionError) as error:
        raise InvalidImage(f"manifest.json is not JSON: {error}") from None
    if not isinstance(entries, list) or len(entries) > IMAGES_MAX:
        raise InvalidImage("manifest.json is not a list of images, or too long")
    return [entry for entry in entries if isinstance(entry, dict)]


def _from_docker(archive: Members) -> list[ArchiveImage]:
    """Reads a `docker save` archive, which lists layers by path, and builds the manifests that containerd needs."""
    archive_images = []
    for entry in _docker_entries(archive):
        config_data = archive.document(str(entry.get("Config", "")))
        claimed_digest = str(entry.get("Config", "")).rpartition("/")[2].removesuffix(".json")
        digest = image_model.digest_of(config_data)
        if len(claimed_digest) == 64 and digest != f"sha256:{claimed_digest}":
            raise InvalidImage(f"the configuration {claimed_digest} does not match its digest: the archive is damaged")
        config = image_model.parse_config(config_data)
        paths = [str(path) for path in entry.get("Layers") or []]
        if len(paths) != len(config.diff_ids):
            raise InvalidImage(f"manifest.json has {len(paths)} layers, the image {len(config.diff_ids)}")
        layers = [_docker_layer(archive, path, diff_id) for path, diff_id in zip(paths, config.diff_ids, strict=True)]
        config_blob = Blob(digest, len(config_data), image_model.CONFIG_TYPE)
        data = _manifest_document(config_blob, layers)
        manifest = image_model.parse_manifest(data)
        documents = {manifest.digest: data, digest: config_data}
        members = {layer.digest: path for layer, path in zip(layers, paths, strict=True)}
        names = [name for name in entry.get("RepoTags") or [] if isinstance(name, str)] or [""]
        archive_images += [ArchiveImage(name, manifest, documents, members) for name in names]
    return archive_images


def _docker_layer(archive: Members, path: str, diff_id: str) -> Blob:
    """Returns a layer's descriptor. The digest is the diff ID, unless the layer is compressed and must be hashed."""
    member = archive.part(path)
    first_chunk = next(iter(archive.chunks(member)), b"")
    if not first_chunk.startswith(b"\x1f\x8b"):
        return Blob(diff_id, member.size_bytes, image_model.LAYER_TAR)
    digest = hashlib.sha256()
    for data in archive.chunks(member):
        digest.update(data)
    return Blob(f"sha256:{digest.hexdigest()}", member.size_bytes, f"{image_model.LAYER_TAR}+gzip")


def _manifest_document(config: Blob, layers: list[Blob]) -> bytes:
    document = {
        "schemaVersion": 2,
        "mediaType": image_model.MANIFEST_TYPES[0],
        "config": _entry(config),
        "layers": [_entry(layer) for layer in layers],
    }
    return json.dumps(document, separators=(",", ":")).encode()


def _entry(blob: Blob) -> dict[str, object]:
    return {"mediaType": blob.media_type, "digest": blob.digest, "size": blob.size_bytes}
