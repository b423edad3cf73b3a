"""Validates the settings of a new join token. Pure."""

from __future__ import annotations

from daemon.node.errors import Refused
from daemon.node.identity import tokens
from daemon.node.identity.node_names import labels_error
from proto import control_pb2 as control
from proto import objects_pb2 as objects

VALID_MS_MAX = 365 * 24 * 3_600_000
REMOVE_AFTER_MS_MIN = 10_000


def token_terms(cluster: objects.Cluster, request: control.CreateTokenRequest, now_unix_ms: int) -> objects.JoinToken:
    """Returns a token without id and secret, with defaults for what the request omits. Raises Refused."""
    if request.role not in (objects.NODE_ROLE_VOTER, objects.NODE_ROLE_WORKER):
        raise Refused("a token is for the role voter or worker")
    strict = cluster.strict or request.strict  # selects tighter defaults: a single use, and a short life for voters
    is_short_lived = strict and request.role == objects.NODE_ROLE_VOTER
    valid_ms = request.valid_ms or (tokens.FIRST_VOTERS_VALID_MS if is_short_lived else tokens.VALID_MS_DEFAULT)
    if not 0 < valid_ms <= VALID_MS_MAX:
        raise Refused("a token is valid for at least a millisecond and at most 365 days")
    if request.uses_max > tokens.USED_BY_HOSTS_MAX:
        raise Refused(
            f"a token lets at most {tokens.USED_BY_HOSTS_MAX} hosts in by number; leave the number out for any"
        )
    if problem := labels_error(request.labels):
        raise Refused(problem)
    if request.remove_after_ms and request.role != objects.NODE_ROLE_WORKER:
        raise Refused("voters are never removed automatically; use --remove-after with --role worker")
    if request.remove_after_ms and not REMOVE_AFTER_MS_MIN <= request.remove_after_ms <= VALID_MS_MAX:
        raise Refused(f"--remove-after is at least {REMOVE_AFTER_MS_MIN // 1000} seconds and at most 365 days")
    return objects.JoinToken(
        remove_after_ms=request.remove_after_ms,
        expires_unix_ms=now_unix_ms + valid_ms,
        uses_max=request.uses_max or (1 if strict else 0),
        labels=request.labels,
        strict=strict,
    )
