"""Defines the errors of the network layer."""

from __future__ import annotations

import errno
import os


class NetworkError(Exception):
    """Describes a failed network operation: what was requested, what went wrong and, if known, what to do."""


class KernelError(NetworkError):
    """Signals that the kernel refused a netlink request or a system call. `code` is the errno."""

    def __init__(self, operation: str, code: int, detail: str = "") -> None:
        name = errno.errorcode.get(code, str(code))
        hint = _HINTS.get(code, "")
        suffix = f": {detail}" if detail else ""
        super().__init__(f"{operation}: the kernel says {name} ({os.strerror(code)}){suffix}{hint}")
        self.operation = operation
        self.code = code
        self.detail = detail


_HINTS = {
    errno.EPERM: "; fairwayd needs root with CAP_NET_ADMIN and CAP_SYS_ADMIN",
    errno.EOPNOTSUPP: "; this kernel lacks the feature: see `fairway status`",
    errno.EADDRINUSE: "; another program holds it: stop that one or choose another port",
}
