"""Classifies failed gRPC calls and turns them into error messages."""

from __future__ import annotations

import json
from typing import Any

import grpc

from connection.failure import EXIT_FAILED, EXIT_TIMED_OUT, EXIT_UNREACHABLE, CommandFailed
from proto.rules.metadata import EXPIRED, REFUSAL_CODE, REFUSED_KEY, REGION_SILENT, REVOKED
from spec.problems import Path


def is_final(error: grpc.RpcError) -> bool:
    """Returns whether trying another voter is pointless: this one is too old, is busy, or rejects the caller."""
    older_or_busy = error.code() in (grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.RESOURCE_EXHAUSTED)
    return older_or_busy or refusal_code(error) in (REVOKED, EXPIRED)


def is_unimplemented(error: Any) -> bool:
    """Returns whether the daemon is too old to know the method."""
    return hasattr(error, "code") and error.code() == grpc.StatusCode.UNIMPLEMENTED


def is_denied(error: Any) -> bool:
    return hasattr(error, "code") and error.code() == grpc.StatusCode.PERMISSION_DENIED


def refusal_code(error: Any) -> str:
    """Returns the code with which a daemon refused the call, or ""."""
    return _trailing_metadata(error, REFUSAL_CODE)


def refused_key(error: Any) -> Path:
    """Returns the path of the Compose key that a daemon refused, or () if it named none."""
    try:
        path = json.loads(_trailing_metadata(error, REFUSED_KEY))
    except ValueError:
        return ()
    return tuple(path) if isinstance(path, list) and all(isinstance(part, (str, int)) for part in path) else ()


def _trailing_metadata(error: Any, name: str) -> str:
    trailing = error.trailing_metadata() if hasattr(error, "trailing_metadata") else ()
    return next((str(value) for key, value in trailing or () if key == name), "")


def is_refused_by_tls(status: Any) -> bool:
    """Returns whether the call failed in TLS, before it reached fairwayd.

    gRPC reports this only in the error text. Daemons of release 0.1 send no refusal code, so their messages are treated
    as gRPC's.

    In TLS 1.3 (RFC 8446, 2 and 4.4.2), the client finishes its handshake before the server checks its certificate, so a
    rejection looks like a closed connection. `connection.cluster._probe` has already shown that the port is open.
    """
    if refusal_code(status):
        return False
    details = (status.details() or "").lower()
    hung_up = "failed to connect" in details and ("socket closed" in details or "connection reset" in details)
    return "handshak" in details or "certificate" in details or (hung_up and "unix:" not in details)


def explain(operation: str, error: grpc.RpcError) -> CommandFailed:
    """Converts a failed call to a CommandFailed with a message and an exit code."""
    status: Any = error  # grpcio's errors also implement grpc.Call, which its type stubs omit
    if not hasattr(error, "code"):
        return CommandFailed(operation, str(error) or "the call failed")
    code = status.code()
    details = status.details() or ""
    if code == grpc.StatusCode.UNAVAILABLE or refusal_code(error) == REGION_SILENT:
        if is_refused_by_tls(status):
            details = (
                "the host answers, but does not accept this context's certificate, or belongs to another "
                f"cluster, or is a worker ({details.rsplit('last error: ', 1)[-1]})"
            )
        return CommandFailed(operation, details or "the cluster does not answer", EXIT_UNREACHABLE)
    if code == grpc.StatusCode.CANCELLED:  # the daemon is stopping, for example in an upgrade
        return CommandFailed(operation, "the call was cancelled; fairwayd may be restarting", EXIT_UNREACHABLE)
    if code == grpc.StatusCode.DEADLINE_EXCEEDED:
        return CommandFailed(operation, "no answer in time; see 'fairway status'", EXIT_TIMED_OUT)
    if code == grpc.StatusCode.UNIMPLEMENTED:
        problem = "this host or the leader runs a version of Fairway that does not know the request"
        return CommandFailed(operation, f"{problem}; upgrade all hosts (`fairway status` shows their versions)")
    return CommandFailed(operation, details or code.name.lower().replace("_", " "), EXIT_FAILED)
