"""Parses and validates image manifests, indexes and configurations. Does no I/O.

Formats: https://github.com/opencontainers/image-spec, and Docker's "v2 schema 2", which has other
media types.

*Project files* are files from the folder of a Compose project, which `fairway deploy` packs ("ships") as a single-layer
image with a special operating system name.
"""

from __future__ import annotations

import hashlib
import json
import math
import platform
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from proto import containerd_pb2 as api
from proto import objects_pb2
from proto.formats import shipped_files
from runtime.errors import InvalidImage, WrongArchitecture
from runtime.model import ImageConfig

OCI = "application/vnd.oci.image."
DOCKER = "application/vnd.docker."
MANIFEST_TYPES = (f"{OCI}manifest.v1+json", f"{DOCKER}distribution.manifest.v2+json")
INDEX_TYPES = (f"{OCI}index.v1+json", f"{DOCKER}distribution.manifest.list.v2+json")
CONFIG_TYPE = f"{OCI}config.v1+json"
LAYER_TAR = f"{OCI}layer.v1.tar"
DOCUMENT_BYTES_MAX = 4 * 1024 * 1024
LAYERS_MAX = 500
PROJECT_FILES_LABEL = "fairway.project-files"  # labels a blob of project files with the digest of their manifest

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_ARCHITECTURES = {"x86_64": "amd64", "amd64": "amd64", "aarch64": "arm64", "arm64": "arm64"}
_BASELINES = {"amd64": "v1", "arm64": "v8"}
_CONFIG_TYPES = (CONFIG_TYPE, f"{DOCKER}container.image.v1+json")
_NS_PER_MS = 1_000_000


@dataclass(frozen=True)
class Blob:
    """Represents an OCI descriptor, which refers to a blob."""

    digest: str
    size_bytes: int
    media_type: str


@dataclass(frozen=True)
class Manifest:
    digest: str
    media_type: str
    size_bytes: int
    config: Blob
    layers: tuple[Blob, ...]

    @property
    def total_bytes(self) -> int:
        return self.size_bytes + self.config.size_bytes + sum(layer.size_bytes for layer in self.layers)


def host_architecture() -> str:
    """Returns the host's architecture by its OCI name, such as amd64."""
    return _ARCHITECTURES.get(platform.machine(), platform.machine())


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def is_digest(text: str) -> bool:
    """Returns whether the text is a sha256 digest, the only supported kind."""
    return _DIGEST.fullmatch(text) is not None


def checked_digest(text: object, where: str) -> str:
    """Validates a sha256 digest strictly, because it becomes part of file names."""
    if not isinstance(text, str) or not _DIGEST.fullmatch(text):
        raise InvalidImage(f"{where} has the digest {text!r}; only sha256 digests are understood")
    return text


def parse_document(data: bytes, where: str) -> dict[str, Any]:
    """Parses a JSON object. Raises InvalidImage."""
    try:
        document = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise InvalidImage(f"{where} is not JSON: {error}") from None
    if not isinstance(document, dict):
        raise InvalidImage(f"{where} is not a JSON object")
    return document


def parse_blob(entry: object, where: str) -> Blob:
    if not isinstance(entry, dict):
        raise InvalidImage(f"{where} is not a descriptor")
    size_bytes = entry.get("size")
    if not isinstance(size_bytes, int) or size_bytes < 0:
        raise InvalidImage(f"{where} has the size {size_bytes!r}")
    return Blob(checked_digest(entry.get("digest"), where), size_bytes, str(entry.get("mediaType", "")))


def parse_manifest(data: bytes, media_type: str = "") -> Manifest:
    """Parses a single-platform manifest. Raises InvalidImage."""
    document = parse_document(data, "the manifest")
    kind = str(document.get("mediaType") or media_type or MANIFEST_TYPES[0])
    layers = document.get("layers")
    if kind in INDEX_TYPES or "manifests" in document:
        raise InvalidImage("this is an index of images for several platforms; name the manifest of one of them")
    if kind not in MANIFEST_TYPES or not isinstance(layers, list) or "config" not in document:
        raise InvalidImage(f"the manifest is of type {kind!r}, which is no image")
    if len(layers) > LAYERS_MAX:
        raise InvalidImage(f"the manifest has {len(layers)} layers; at most {LAYERS_MAX} are allowed")
    return Manifest(
        digest_of(data),
        kind,
        len(data),
        parse_blob(document["config"], "the manifest's config"),
        tuple(parse_blob(layer, f"layer {number}") for number, layer in enumerate(layers)),
    )


def choose_platform(entries: Sequence[dict[str, Any]], architecture: str) -> dict[str, Any]:
    """Picks the most widely compatible Linux entry for `architecture`, since any host may get the image.

    Entries without a platform rank next, and artifacts last. Raises WrongArchitecture.
    """
    ranked_entries: list[tuple[tuple[bool, bool, tuple[float, ...]], dict[str, Any]]] = []
    other_platforms = set()
    for entry in entries:
        entry_platform = entry.get("platform")
        artifact = entry.get("artifactType") not in (None, "", *_CONFIG_TYPES)
        if not isinstance(entry_platform, dict):
            ranked_entries.append(((artifact, True, (0.0,)), entry))
        elif (entry_platform.get("os"), _architecture(entry_platform)) == ("linux", architecture):
            ranked_entries.append(
                ((artifact, False, _variant_version(entry_platform.get("variant"), architecture)), entry)
            )
        else:
            other_platforms.add(f"{entry_platform.get('os')}/{entry_platform.get('architecture')}")
    if not ranked_entries:
        platform_list = ", ".join(sorted(other_platforms)) or "nothing"
        raise WrongArchitecture(f"the image is for {platform_list}; this host needs linux/{architecture}")
    return min(ranked_entries, key=lambda candidate: candidate[0])[1]


def _architecture(document: dict[str, Any]) -> str:
    name = str(document.get("architecture"))
    return _ARCHITECTURES.get(name, name)


def _variant_version(variant: object, architecture: str) -> tuple[float, ...]:
    """Parses "v8.2" as (8, 2). A missing variant means the baseline, and an invalid one sorts last."""
    match = re.fullmatch(r"v?(\d{1,3})(?:\.(\d{1,3}))?", str(variant or _BASELINES.get(architecture, "v0")))
    return (int(match[1]), int(match[2] or 0)) if match else (math.inf,)


def parse_config(data: bytes) -> ImageConfig:
    """Parses an image configuration. Raises InvalidImage."""
    document = parse_document(data, "the image's configuration")
    settings = document.get("config") or {}
    layers = document.get("rootfs") or {}
    if not isinstance(settings, dict) or not isinstance(layers, dict):
        raise InvalidImage("the image's configuration has the wrong shape")
    diff_ids = _texts(layers.get("diff_ids"), "rootfs.diff_ids")
    return ImageConfig(
        architecture=_architecture(document),
        operating_system=str(document.get("os", "")),
        diff_ids=tuple(checked_digest(diff_id, "rootfs.diff_ids") for diff_id in diff_ids),
        entrypoint=_texts(settings.get("Entrypoint"), "Entrypoint"),
        command=_texts(settings.get("Cmd"), "Cmd"),
        environment=_texts(settings.get("Env"), "Env"),
        user=str(settings.get("User") or ""),
        working_dir=str(settings.get("WorkingDir") or ""),
        stop_signal=str(settings.get("StopSignal") or ""),
        healthcheck=_healthcheck(settings.get("Healthcheck")),
        volumes=tuple(sorted(settings.get("Volumes") or {})),
        labels={str(name): str(value) for name, value in (settings.get("Labels") or {}).items()},
    )


def check_platform(config: ImageConfig, architecture: str) -> None:
    """Raises WrongArchitecture if this host cannot run the image. Project files suit every host."""
    if (config.operating_system, config.architecture) == (shipped_files.OPERATING_SYSTEM, shipped_files.ARCHITECTURE):
        return
    if (config.operating_system, config.architecture) != ("linux", architecture):
        raise WrongArchitecture(
            f"the image is for {config.operating_system or 'an unknown system'}/{config.architecture}; "
            f"this host needs linux/{architecture}"
        )


def check_layers(manifest: Manifest, config: ImageConfig) -> None:
    if len(manifest.layers) != len(config.diff_ids) or not manifest.layers:
        raise InvalidImage(f"the manifest has {len(manifest.layers)} layers, the configuration {len(config.diff_ids)}")
    if config.operating_system == shipped_files.OPERATING_SYSTEM:
        # A layer's label can name only one manifest, so the same files must always have the same manifest.
        expected_manifest, _ = shipped_files.documents(manifest.layers[0].digest, manifest.layers[0].size_bytes)
        if digest_of(expected_manifest) != manifest.digest:
            raise InvalidImage("these project files were not packed by `fairway deploy`")


def chain_ids(diff_ids: Sequence[str]) -> tuple[str, ...]:
    """Returns the snapshot names, lowest first (image-spec, config.md, "Layer ChainID")."""
    chain: list[str] = []
    for diff_id in diff_ids:
        chain.append(digest_of(f"{chain[-1]} {diff_id}".encode()) if chain else diff_id)
    return tuple(chain)


def descriptor(blob: Blob) -> api.Descriptor:
    return api.Descriptor(media_type=blob.media_type, digest=blob.digest, size=blob.size_bytes)


def owner_labels(manifest: Manifest, config: ImageConfig) -> dict[str, str]:
    """Returns the labels that mark project files, which not every host may read. Ordinary images get none."""
    if config.operating_system != shipped_files.OPERATING_SYSTEM:
        return {}
    return {PROJECT_FILES_LABEL: manifest.digest}


def references(manifest: Manifest) -> dict[str, str]:
    """Returns the labels that protect a manifest's blobs from garbage collection."""
    labels = {"containerd.io/gc.ref.content.config": manifest.config.digest}
    for number, layer in enumerate(manifest.layers):
        labels[f"containerd.io/gc.ref.content.l.{number}"] = layer.digest
    return labels


def _healthcheck(entry: object) -> objects_pb2.Healthcheck | None:
    if not isinstance(entry, dict) or not entry.get("Test"):
        return None
    return objects_pb2.Healthcheck(
        test=_texts(entry["Test"], "Healthcheck.Test"),
        interval_ms=int(entry.get("Interval") or 0) // _NS_PER_MS,
        timeout_ms=int(entry.get("Timeout") or 0) // _NS_PER_MS,
        retries=int(entry.get("Retries") or 0),
        start_period_ms=int(entry.get("StartPeriod") or 0) // _NS_PER_MS,
        start_interval_ms=int(entry.get("StartInterval") or 0) // _NS_PER_MS,
    )


def _texts(value: object, where: str) -> tuple[str, ...]:
    if value is None:
        return ()
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise InvalidImage(f"the image's configuration: {where} is not a list of texts")
    return tuple(value)
