"""Streams an image from the local containerd as an OCI archive.

For a multi-platform image, only this machine's platform is included. The format is specified at
https://github.com/opencontainers/image-spec/blob/main/image-layout.md.
"""

from __future__ import annotations

import json
import platform
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc

from cli.image_names import full_names
from connection.failure import CommandFailed
from connection.system import user_id
from connection.transport.interrupts import close_channel, interruptible
from proto import containerd_pb2 as api
from proto.formats.shipped_files import tar_header

CALL_SECONDS_MAX = 30.0
READ_SECONDS_MAX = 3600.0
MESSAGE_BYTES_MAX = 16 << 20
DOCUMENT_BYTES_MAX = 4 << 20
INDEX_DEPTH_MAX = 4
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_LAYOUT = b'{"imageLayoutVersion":"1.0.0"}'


class ContainerdImage:
    """Opens an image in containerd. Use it as a context manager.

    `name` is the image's full name. Raises CommandFailed if there is no such image.
    """

    def __init__(self, text: str, socket: str, namespace: str) -> None:
        self._operation = f"load the image {text}"
        self._socket = socket
        self._metadata = (("containerd-namespace", namespace),)
        if not Path(socket).exists():
            raise CommandFailed(self._operation, f"there is no containerd at {socket}")
        options = [("grpc.max_receive_message_length", MESSAGE_BYTES_MAX)]
        self._channel = grpc.insecure_channel(f"unix:{socket}", options=options)
        try:
            image = self._find_image(text, namespace)
        except BaseException:
            close_channel(self._channel)
            raise
        self.name = image.name
        self._target = image.target

    def __enter__(self) -> ContainerdImage:
        return self

    def __exit__(self, *_: object) -> None:
        close_channel(self._channel)

    def archive(self) -> Iterator[bytes]:
        """Yields the archive in chunks."""
        digest = self._target.digest
        size = self._target.size
        media_type = self._target.media_type
        document = self._read_json(digest)
        for _ in range(INDEX_DEPTH_MAX):
            if "manifests" not in document:
                break
            entry = self._select_platform(document["manifests"])
            digest = str(entry["digest"])
            size = int(entry["size"])
            media_type = str(entry.get("mediaType", ""))
            document = self._read_json(digest)
        index = {"schemaVersion": 2, "manifests": [{"mediaType": media_type, "digest": digest, "size": size}]}
        yield from _tar_member("oci-layout", _LAYOUT)
        yield from _tar_member("index.json", json.dumps(index).encode())
        blobs = {digest: size}
        for blob in (document["config"], *document.get("layers", ())):
            blobs[str(blob["digest"])] = int(blob["size"])
        for blob_digest, size_bytes in blobs.items():
            yield tar_header(f"blobs/{blob_digest.replace(':', '/')}", size_bytes)
            yield from self._read_blob(blob_digest)
            yield bytes(-size_bytes % tarfile.BLOCKSIZE)
        yield bytes(2 * tarfile.BLOCKSIZE)

    def _find_image(self, text: str, namespace: str) -> api.Image:
        method = self._channel.unary_unary(
            "/containerd.services.images.v1.Images/List",
            request_serializer=api.ListImagesRequest.SerializeToString,
            response_deserializer=api.ListImagesResponse.FromString,
        )
        try:
            reply = method(api.ListImagesRequest(), metadata=self._metadata, timeout=CALL_SECONDS_MAX)
        except grpc.RpcError as error:
            raise self._failure(error) from error
        names = full_names(text)
        for image in reply.images:
            if image.name in names:
                match: api.Image = image
                return match
        raise CommandFailed(
            self._operation,
            f"there is no image {text} in the namespace {namespace} of the containerd at "
            f"{self._socket}; `ctr -n {namespace} images ls` lists them, and --namespace names another",
        )

    def _select_platform(self, entries: list[dict[str, Any]]) -> dict[str, Any]:
        architecture = _ARCHITECTURES.get(platform.machine(), platform.machine())
        for entry in entries:
            entry_platform = entry.get("platform") or {}
            if (
                entry_platform.get("os", "linux") == "linux"
                and entry_platform.get("architecture", architecture) == architecture
            ):
                return entry
        raise CommandFailed(self._operation, f"the image is not for linux/{architecture}, which this machine is")

    def _read_json(self, digest: str) -> dict[str, Any]:
        data = b""
        for chunk in self._read_blob(digest):
            data += chunk
            if len(data) > DOCUMENT_BYTES_MAX:
                raise CommandFailed(self._operation, f"{digest} is larger than a manifest may be")
        document: dict[str, Any] = json.loads(data)
        return document

    def _read_blob(self, digest: str) -> Iterator[bytes]:
        method = self._channel.unary_stream(
            "/containerd.services.content.v1.Content/Read",
            request_serializer=api.ReadContentRequest.SerializeToString,
            response_deserializer=api.ReadContentResponse.FromString,
        )
        request = api.ReadContentRequest(digest=digest)
        try:
            with interruptible(self._channel):
                for reply in method(request, metadata=self._metadata, timeout=READ_SECONDS_MAX):
                    yield reply.data
        except grpc.RpcError as error:
            raise self._failure(error) from error

    def _failure(self, error: Any) -> CommandFailed:
        message = error.details() or error.code().name
        if error.code() is grpc.StatusCode.NOT_FOUND:
            message += ": containerd has the image in part only; pull it there for this platform"
        elif user_id() != 0:
            message += " (containerd answers root)"
        return CommandFailed(self._operation, f"containerd at {self._socket}: {message}")


def _tar_member(name: str, data: bytes) -> Iterator[bytes]:
    yield tar_header(name, len(data))
    yield data + bytes(-len(data) % tarfile.BLOCKSIZE)
