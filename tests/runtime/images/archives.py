"""Builds and reads image archives."""

from __future__ import annotations

import os
from pathlib import Path

from runtime.runtime import Runtime
from tests.runtime import image_builder

OWN_BYTES = 3 << 20


def archive(folder: Path, name: str, own_bytes: int = OWN_BYTES) -> Path:
    """busybox, and a layer of its own."""
    own = image_builder.layer({f"{name}.bin": (os.urandom(own_bytes), 0o644)}, {}, {})
    layers = [*image_builder.busybox_layers(), own]
    return image_builder.oci_layout(folder / f"{name}.tar", f"local/{name}:1", layers=layers)


async def whole(runtime: Runtime, digest: str) -> bytes:
    return b"".join([chunk async for chunk in runtime.images.read_blob(digest)])
