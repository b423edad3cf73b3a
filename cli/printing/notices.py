"""Prints the connection's warnings, and on a terminal also its progress."""

from __future__ import annotations

import logging
import sys

from connection.notices import logger


class _Printer(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        if record.levelno >= logging.WARNING:
            from cli.printing import output  # it loads protobuf, which help does not need

            output.warn(record.getMessage())
        elif sys.stderr.isatty():
            print(record.getMessage(), file=sys.stderr)


_PRINTER = _Printer()


def print_notices() -> None:
    logger.setLevel(logging.INFO)
    logger.propagate = False
    logger.addHandler(_PRINTER)
