"""Decides whether a join token is used up, for daemons and clients. Pure."""

from __future__ import annotations

from proto.objects_pb2 import JoinToken


def is_used_up(token: JoinToken) -> bool:
    return 0 < token.uses_max <= len(token.used_by)
