"""A layer is verified in each compression that containerd unpacks."""

from __future__ import annotations

import gzip
from collections.abc import Callable

import pytest
import zstandard

from runtime.errors import InvalidImage
from runtime.images.layers import verify_layer
from runtime.images.manifests import Blob, digest_of


@pytest.mark.parametrize("compress", [bytes, gzip.compress, zstandard.compress])
def test_a_layer_must_unpack_to_its_diff_id(compress: Callable[[bytes], bytes]) -> None:
    data = compress(b"first member, ") + compress(b"second member")  # as eStargz and zstd:chunked have them
    layer = Blob(digest_of(data), len(data), "application/vnd.oci.image.layer.v1.tar+zstd")
    verify_layer(iter([data[:9], data[9:]]), layer, digest_of(b"first member, second member"))
    with pytest.raises(InvalidImage, match="does not unpack to"):
        verify_layer(iter([data]), layer, digest_of(b"a layer of another image"))
    with pytest.raises(InvalidImage):
        verify_layer(iter([data[:-3]]), layer, digest_of(b"first member, second member"))
