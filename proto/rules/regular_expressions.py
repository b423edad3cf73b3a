"""Compiles users' regular expressions with RE2, which matches in linear time.

RE2 has no build for musl or for macOS before 15. A client on those systems falls back to Python's `re`, and the cluster
validates the patterns again with RE2.
"""

from __future__ import annotations

import re
from typing import Any, AnyStr


def compile_re2(pattern: AnyStr, **settings: bool | int) -> Any:
    """Compiles a pattern with `settings` as RE2's options. Raises ValueError with the reason."""
    try:
        import re2  # an idle daemon does not need it
    except ImportError:
        return _WithoutRe2(pattern, 0 if settings.get("case_sensitive", True) else re.IGNORECASE)
    options = re2.Options()
    for name, value in {**settings, "log_errors": False}.items():
        setattr(options, name, value)
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        raise ValueError(error.args[0].decode(errors="replace")) from None
    finally:
        re2.purge()  # its cache would keep 128 programs for ever


class _WithoutRe2:
    programsize = 0

    def __init__(self, pattern: AnyStr, flags: int) -> None:
        try:
            self._compiled: re.Pattern[Any] = re.compile(pattern, flags)
        except re.error as error:
            raise ValueError(f"{error}; if it is valid in RE2, install google-re2 for this client") from None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._compiled, name)
