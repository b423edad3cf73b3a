"""What a failed call means, for programs and for people."""

from __future__ import annotations

import json
from typing import Any

import grpc

from cli.failure import EXIT_FAILED, EXIT_TIMED_OUT, EXIT_UNREACHABLE, CommandFailed
from proto.rules.metadata import EXPIRED, REFUSAL_CODE, REFUSED_KEY, REGION_SILENT, REVOKED
from spec.problems import Path


def is_final(error: grpc.RpcError) -> bool:
    """Whether another voter would do no better: this one is an older build, or refuses the caller."""
    older_or_busy = error.code() in (grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.RESOURCE_EXHAUSTED)
    return older_or_busy or refusal_code(error) in (REVOKED, EXPIRED)


def is_unimplemented(error: Any) -> bool:
    """Whether the daemon is of a release that does not know the method."""
    return hasattr(error, "code") and error.code() == grpc.StatusCode.UNIMPLEMENTED


def is_denied(error: Any) -> bool:
    return hasattr(error, "code") and error.code() == grpc.StatusCode.PERMISSION_DENIED


def refusal_code(error: Any) -> str:
    """Empty unless a daemon refused the call."""
    return _trailing(error, REFUSAL_CODE)


def refused_key(error: Any) -> Path:
    """The key of a Compose file that a daemon has refused; empty where it names none."""
    try:
        path = json.loads(_trailing(error, REFUSED_KEY))
    except ValueError:
        return ()
    return tuple(path) if isinstance(path, list) and all(isinstance(each, (str, int)) for each in path) else ()


def _trailing(error: Any, name: str) -> str:
    trailing = error.trailing_metadata() if hasattr(error, "trailing_metadata") else ()
    return next((str(value) for key, value in trailing or () if key == name), "")


def is_refused_by_tls(status: Any) -> bool:
    """Whether no fairwayd answered, since TLS failed: gRPC tells that in words only. Those of release 0.1 send no code
    with their refusals, so their words are taken for gRPC's.

    By TLS 1.3 (RFC 8446, 2 and 4.4.2) a client has finished before its certificate is looked at: a server that
    does not want it just hangs up. That something listens there was seen before (`_probe`)."""
    if refusal_code(status):
        return False
    words = (status.details() or "").lower()
    hung_up = "failed to connect" in words and ("socket closed" in words or "connection reset" in words)
    return "handshak" in words or "certificate" in words or (hung_up and "unix:" not in words)


def explain(operation: str, error: grpc.RpcError) -> CommandFailed:
    """The sentence and the exit code of a failed call."""
    status: Any = error  # grpcio's errors are calls as well, which its types do not say
    if not hasattr(error, "code"):
        return CommandFailed(operation, str(error) or "the call failed")
    code, details = status.code(), status.details() or ""
    if code == grpc.StatusCode.UNAVAILABLE or refusal_code(error) == REGION_SILENT:
        if is_refused_by_tls(status):
            details = (
                "the host answers, but does not accept this context's certificate, or belongs to another "
                f"cluster, or is a worker ({details.rsplit('last error: ', 1)[-1]})"
            )
        return CommandFailed(operation, details or "the cluster does not answer", EXIT_UNREACHABLE)
    if code == grpc.StatusCode.CANCELLED:  # by a daemon that stops, as in an upgrade
        return CommandFailed(operation, "the call was cancelled; fairwayd may be restarting", EXIT_UNREACHABLE)
    if code == grpc.StatusCode.DEADLINE_EXCEEDED:
        return CommandFailed(operation, "no answer in time; see 'fairway status'", EXIT_TIMED_OUT)
    if code == grpc.StatusCode.UNIMPLEMENTED:
        problem = "this host or the leader runs a version of Fairway that does not know the request"
        return CommandFailed(operation, f"{problem}; upgrade all hosts (`fairway status` shows their versions)")
    return CommandFailed(operation, details or code.name.lower().replace("_", " "), EXIT_FAILED)
