"""Validates the names and labels of nodes."""

from __future__ import annotations

import re
from collections.abc import Mapping

from proto.rules.host_names import NAME_CHARACTERS_MAX

LABELS_MAX = 64
LABEL_CHARACTERS_MAX = 256

# Only operators and tokens can set these labels, so security constraints can rely on them.
TRUSTED_PREFIX = "trusted."
OWN_PREFIX = "self."  # the only labels that a host may give itself if its join token is marked as strict

_NAME = re.compile(r"[a-z0-9](?:[a-z0-9.-]*[a-z0-9])?")
_LABEL_KEY = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._/-]*[A-Za-z0-9])?")


def node_name_error(name: str) -> str | None:
    """Returns an error message unless `name` is a valid node name: an RFC 1123 host name in lower case."""
    if len(name) > NAME_CHARACTERS_MAX:
        return f"{name!r} is too long for a host's name: at most {NAME_CHARACTERS_MAX} characters"
    if _NAME.fullmatch(name) is None:
        return (
            f"{name!r} cannot be a host's name: use lower-case letters, digits, '-' and '.', "
            "and begin and end with a letter or digit"
        )
    return None


def labels_error(labels: Mapping[str, str]) -> str | None:
    """Returns an error message unless `labels` are valid node labels."""
    if len(labels) > LABELS_MAX:
        return f"{len(labels)} labels are given; a host has at most {LABELS_MAX}"
    for key, value in labels.items():
        if _LABEL_KEY.fullmatch(key) is None:
            return f"label {key!r} is not made of letters, digits, '.', '_', '/' and '-'"
        if len(key) > LABEL_CHARACTERS_MAX or len(value) > LABEL_CHARACTERS_MAX:
            return f"label {key[:40]!r} is longer than {LABEL_CHARACTERS_MAX} characters"
        if any(ord(character) < 32 for character in value):
            return f"the value of label {key!r} has a control character in it"
    return None


def own_labels_error(labels: Mapping[str, str], strict: bool = False) -> str | None:
    """Returns an error message unless a host may assign `labels` to itself."""
    forbidden_keys = (
        key for key in labels if key.startswith(TRUSTED_PREFIX) or (strict and not key.startswith(OWN_PREFIX))
    )
    forbidden_key = next(forbidden_keys, None)
    if forbidden_key is not None:
        return (
            f"a host cannot give itself the label {forbidden_key!r}: use `fairway host token create --label`, or "
            "`fairway host label` once it has joined"
        )
    return labels_error(labels)
