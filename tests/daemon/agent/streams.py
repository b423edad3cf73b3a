"""Stand-ins for gRPC streams and their errors."""

from __future__ import annotations

from typing import Any

import grpc

from proto import host_pb2 as host


class Stream:
    def __init__(self, data: bytes, then: grpc.StatusCode | None, chunk_bytes: int = 3) -> None:
        self._chunk_bytes = chunk_bytes
        self._data = data
        self._then = then

    async def read(self) -> Any:
        if self._data:
            data, self._data = self._data[: self._chunk_bytes], self._data[self._chunk_bytes :]
            return host.ReadBlobReply(data=data)
        if self._then is not None:
            raise failure(self._then)
        return grpc.aio.EOF

    def cancel(self) -> None:
        pass


def failure(code: grpc.StatusCode) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details="it broke")
