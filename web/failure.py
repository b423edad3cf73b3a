"""Describes failed requests with the codes that gRPC and the Connect protocol share."""

from __future__ import annotations

from typing import Any

import grpc
from grpc import StatusCode

from proto.rules.metadata import EXPIRED, REFUSAL_CODE, REVOKED

# https://connectrpc.com/docs/protocol/#error-codes. Any other code maps to HTTP 500.
_STATUSES = {
    StatusCode.CANCELLED: 499,
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.DEADLINE_EXCEEDED: 504,
    StatusCode.NOT_FOUND: 404,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.PERMISSION_DENIED: 403,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.FAILED_PRECONDITION: 400,
    StatusCode.ABORTED: 409,
    StatusCode.OUT_OF_RANGE: 400,
    StatusCode.UNIMPLEMENTED: 501,
    StatusCode.UNAVAILABLE: 503,
    StatusCode.UNAUTHENTICATED: 401,
}


class Failure(Exception):
    """Reports a failed request.

    `refusal` is Fairway's own error code, if a daemon rejected the call. `status` overrides the HTTP status that `code`
    implies.
    """

    def __init__(self, code: StatusCode, message: str, *, refusal: str = "", status: int = 0) -> None:
        super().__init__(message)
        self.code = code
        self.refusal = refusal
        self.status = status or _STATUSES.get(code, 500)

    @classmethod
    def of(cls, error: grpc.RpcError) -> Failure:
        call: Any = error  # grpcio's errors are also calls, but its type hints omit that
        refusal = next((str(value) for key, value in call.trailing_metadata() or () if key == REFUSAL_CODE), "")
        if call.code() == StatusCode.CANCELLED:  # by the daemon, since a client that cancels reads no error
            return cls(StatusCode.UNAVAILABLE, "the connection to the cluster was lost")
        code = StatusCode.UNAUTHENTICATED if refusal in (REVOKED, EXPIRED) else call.code()
        return cls(code, call.details() or code.value[1], refusal=refusal)

    def as_json(self) -> dict[str, str]:
        name = "canceled" if self.code == StatusCode.CANCELLED else self.code.name.lower()
        return {"code": name, "message": str(self)}

    @property
    def metadata(self) -> dict[str, str]:
        return {REFUSAL_CODE: self.refusal} if self.refusal else {}


def invalid(message: str, status: int = 0) -> Failure:
    return Failure(StatusCode.INVALID_ARGUMENT, message, status=status)


def unauthenticated(message: str) -> Failure:
    return Failure(StatusCode.UNAUTHENTICATED, message)


def denied(message: str) -> Failure:
    return Failure(StatusCode.PERMISSION_DENIED, message)


def exhausted(message: str) -> Failure:
    return Failure(StatusCode.RESOURCE_EXHAUSTED, message)


def not_found(message: str) -> Failure:
    return Failure(StatusCode.NOT_FOUND, message)
