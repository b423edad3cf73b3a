"""Prepares log lines for inclusion in alerts. Pure."""

from __future__ import annotations

from daemon.access.audit.masking import safe_text
from proto.rules.log_pattern import visible

LINES_MAX = 10
LINE_BYTES_MAX = 300


def sanitize_log_line(text: bytes) -> str:
    """Returns the line shortened, printable and with likely secrets redacted, since it goes to chats and backups."""
    line = visible(text[: 4 * LINE_BYTES_MAX]).decode(errors="replace")
    return safe_text(
        "".join(character if character.isprintable() else " " for character in line).rstrip(), LINE_BYTES_MAX
    )
