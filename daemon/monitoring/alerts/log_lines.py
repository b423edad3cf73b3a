"""Log lines as alerts carry them. Pure."""

from __future__ import annotations

from daemon.access.audit.masking import safe_text
from proto.rules.log_pattern import visible

LINES_MAX = 10
LINE_BYTES_MAX = 300


def shown_line(text: bytes) -> str:
    """Short, printable, and without what looks like a token or password: it goes to chats and into backups."""
    line = visible(text[: 4 * LINE_BYTES_MAX]).decode(errors="replace")
    return safe_text("".join(each if each.isprintable() else " " for each in line).rstrip(), LINE_BYTES_MAX)
