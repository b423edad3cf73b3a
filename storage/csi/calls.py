"""Calls one gRPC service of a CSI driver, adding secrets to requests and redacting them from errors."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, TypeVar

import trio
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError, Message
from grpc import StatusCode, aio

from proto.process.grpc_trio import call
from storage.errors import StorageFailure

Reply = TypeVar("Reply", bound=Message)

CALL_S_MAX = 120.0
BUSY_WAITS_S = (0.1, 0.5, 1, 2, 4, 8, 16)  # retry delays while the driver is busy with an earlier call for the volume
MESSAGE_CHARACTERS_MAX = 400
_OUTCOME_UNKNOWN = (StatusCode.ABORTED, StatusCode.CANCELLED, StatusCode.DEADLINE_EXCEEDED, StatusCode.UNAVAILABLE)
_OPTIONS = (
    ("grpc.default_authority", "localhost"),  # the default is the socket's path, which is not a valid authority
    ("grpc.use_local_subchannel_pool", 1),  # do not inherit the backoff from before a driver restart
)


class Declined(StorageFailure):
    """Reports that the driver refused a call. After any other failure, the call may have taken effect."""

    def __init__(self, message: str, code: StatusCode) -> None:
        super().__init__(message)
        self.code = code


@dataclass(frozen=True)
class Service:
    """Calls one service of a driver. Methods raise StorageFailure."""

    name: str  # Identity, Controller or Node
    socket: str
    secrets_file: str
    # Returns whether this host's lease on the volume is still valid. It is checked before each attempt.
    leased: Callable[[], bool] = lambda: True

    async def ask(self, request: Any, reply: type[Reply]) -> Reply:
        """Calls the method that the request is named after, and returns its reply. Retries while the driver is busy."""
        method = request.DESCRIPTOR.name.removesuffix("Request")
        if hasattr(request, "secrets"):
            request.secrets.update(await read_secrets(self.secrets_file))
        waits_s = list(BUSY_WAITS_S)
        while True:
            if not self.leased():
                raise StorageFailure("its lease has run out")
            try:
                return reply.FromString(await self._send(method, request.SerializeToString()))
            except (DecodeError, ConnectionAbortedError):
                raise StorageFailure(f"the CSI driver at {self.socket} gave no valid answer to {method}") from None
            except aio.AioRpcError as error:
                code = error.code()
                details = error.details() or ""
            if code != StatusCode.ABORTED or not waits_s:
                break
            await trio.sleep(waits_s.pop(0))
        # Raise outside the handler, so that no traceback contains the unredacted error.
        secrets = [*getattr(request, "secrets", {}).values(), *(await read_secrets(self.secrets_file)).values()]
        message = f"the CSI driver at {self.socket} failed {method} ({code.name}): {_redact(secrets, details)}"
        raise StorageFailure(message) if code in _OUTCOME_UNKNOWN else Declined(message, code)

    async def do(self, request: Message) -> None:
        """Makes a call and discards the reply."""
        await self.ask(request, Empty)

    async def undo(self, request: Message) -> None:
        """Makes a clean-up call, which also counts as done if the driver does not know the volume, snapshot or host."""
        try:
            await self.do(request)
        except Declined as error:
            if error.code != StatusCode.NOT_FOUND:
                raise

    async def _send(self, method: str, request: bytes) -> bytes:
        channel = aio.insecure_channel(f"unix:{self.socket}", options=_OPTIONS)
        try:
            send: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/csi.v1.{self.name}/{method}")
            return await call(send(request, timeout=CALL_S_MAX))
        finally:
            with trio.CancelScope(shield=True):
                await call(channel.close())


async def read_secrets(path: str) -> dict[str, str]:
    """Reads secrets from a TOML file. Raises StorageFailure, which never quotes the content."""
    if not path:
        return {}
    try:
        secrets = tomllib.loads(await trio.Path(path).read_text("utf-8"))
        if all(isinstance(value, str) for value in secrets.values()):
            return secrets
    except OSError as error:
        raise StorageFailure(f"the CSI secrets in {path} cannot be read: {error.strerror}") from None
    except ValueError:
        pass
    raise StorageFailure(f'the CSI secrets in {path} must be TOML lines of the form key = "value"')


def _redact(secrets: Iterable[str], text: str) -> str:
    forms = {form for secret in secrets for form in (secret.strip(), json.dumps(secret)[1:-1]) if form}
    for form in sorted(forms, key=len, reverse=True):
        text = text.replace(form, "***")
    return " ".join(text.split())[:MESSAGE_CHARACTERS_MAX]
