"""Archives as `docker save` writes them when Docker keeps its images in containerd, as Docker Desktop does."""

from __future__ import annotations

import json
from typing import Any

import pytest

from runtime.errors import InvalidImage, WrongArchitecture
from runtime.images.archive_layouts import images
from tests.runtime.image_builder import config_document, sha256

MANIFEST = "application/vnd.oci.image.manifest.v1+json"
INDEX = "application/vnd.oci.image.index.v1+json"
NAME = "docker.io/library/redis:8"


class Layout:
    """Holds an archive's members in memory."""

    def __init__(self) -> None:
        self.members: dict[str, bytes] = {}

    def has(self, name: str) -> bool:
        return name in self.members

    def document(self, name: str) -> bytes:
        if name not in self.members:
            raise InvalidImage(f"the archive lacks {name}")
        return self.members[name]

    def add(self, media_type: str, data: bytes, saved: bool = True) -> dict[str, Any]:
        if saved:
            self.members[f"blobs/{sha256(data).replace(':', '/')}"] = data
        return {"mediaType": media_type, "digest": sha256(data), "size": len(data)}

    def add_image(self, architecture: str, saved: str = "all") -> dict[str, Any]:
        """Adds an image. `saved` is "all", "manifest" or "nothing"."""
        layer = architecture.encode()
        config = config_document([layer], architecture, {})
        manifest = {
            "schemaVersion": 2,
            "config": self.add("application/vnd.oci.image.config.v1+json", config, saved == "all"),
            "layers": [self.add("application/vnd.oci.image.layer.v1.tar", layer, saved == "all")],
        }
        entry = self.add(MANIFEST, json.dumps(manifest).encode(), saved != "nothing")
        return entry | {"platform": {"os": "linux", "architecture": architecture}}

    def finish(self, platforms: list[dict[str, Any]], *referrers: dict[str, Any]) -> None:
        entry = self.add(INDEX, json.dumps({"schemaVersion": 2, "manifests": platforms}).encode())
        named = entry | {"annotations": {"io.containerd.image.name": NAME}}
        self.members["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [named, *referrers]}).encode()


@pytest.mark.parametrize("name", [None, NAME])
def test_attestations_and_signatures_are_no_images(name: str | None) -> None:
    layout = Layout()
    image = layout.add_image("amd64")
    attestation = layout.add_image("unknown") | {"annotations": {"io.containerd.manifest.subject": image["digest"]}}
    del attestation["platform"]
    layout.finish([image], attestation)
    (found,) = images(layout, name, "amd64")
    assert (found.name, found.manifest.digest) == (NAME, image["digest"])


@pytest.mark.parametrize("saved", ["nothing", "manifest"])
def test_an_archive_with_only_the_laptops_platform_says_so(saved: str) -> None:
    layout = Layout()
    own = layout.add_image("arm64")
    attestation = layout.add_image("unknown") | {"annotations": {"vnd.docker.reference.digest": own["digest"]}}
    layout.finish([layout.add_image("amd64", saved), own, attestation])
    with pytest.raises(WrongArchitecture, match="the image is for linux/arm64; this host needs linux/amd64"):
        images(layout, None, "amd64")
    assert images(layout, None, "arm64")[0].manifest.digest == own["digest"]


def test_an_archive_without_any_platform_is_still_damaged() -> None:
    layout = Layout()
    layout.finish([layout.add_image("amd64", "nothing")])
    with pytest.raises(InvalidImage, match="lacks"):
        images(layout, None, "amd64")
