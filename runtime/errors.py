"""Defines the runtime's errors and maps containerd's status codes to them."""

from __future__ import annotations

import re

import grpc


class RuntimeFailure(Exception):
    """Serves as the base of all runtime errors. The message is meant for users."""


class NotFound(RuntimeFailure):
    """Raised when a container, process, image or blob does not exist."""


class AlreadyExists(RuntimeFailure):
    """Raised when a name is already taken."""


class Unavailable(RuntimeFailure):
    """Raised when containerd or a registry does not respond. The request can be retried."""


class TimedOut(RuntimeFailure):
    """Raised when containerd or a container's process exceeds its timeout."""


class NotPossible(RuntimeFailure):
    """Raised when the container's state does not allow the operation."""


class InvalidRequest(RuntimeFailure):
    """Raised when a request conflicts with itself or the image, such as by naming an unknown user."""


class CannotStart(RuntimeFailure):
    """Raised when runc cannot create or start the process, as with a missing program or a bad mount."""

    @property
    def missing(self) -> bool:
        """Returns whether a program or file is missing. OCI runtimes report this only in the message."""
        message = str(self).lower()
        return "not found" in message or "no such file" in message

    @property
    def exit_code(self) -> int:
        """Returns 127 for a missing program and 126 for one that cannot run, like a shell, and otherwise 0."""
        message = str(self)
        if "exec" not in message:
            return 0
        if self.missing:
            return 127
        return 126 if any(phrase in message for phrase in _NOT_EXECUTABLE) else 0


class InvalidImage(RuntimeFailure):
    """Raised when an image or archive is truncated, malformed or does not match its digests."""


class WrongArchitecture(InvalidImage):
    """Raised when an image is for another architecture or operating system."""


class NoSpace(RuntimeFailure):
    """Raised when containerd's or the daemon's disk is full."""


class AccessDenied(RuntimeFailure):
    """Raised when a registry denies access."""


class MissingFeature(RuntimeFailure):
    """Raised when the host lacks a required program or kernel feature."""


_BY_STATUS: dict[grpc.StatusCode, type[RuntimeFailure]] = {
    grpc.StatusCode.NOT_FOUND: NotFound,
    grpc.StatusCode.ALREADY_EXISTS: AlreadyExists,
    grpc.StatusCode.UNAVAILABLE: Unavailable,
    grpc.StatusCode.CANCELLED: Unavailable,
    grpc.StatusCode.DEADLINE_EXCEEDED: TimedOut,
    grpc.StatusCode.FAILED_PRECONDITION: NotPossible,
    grpc.StatusCode.INVALID_ARGUMENT: InvalidRequest,
    grpc.StatusCode.OUT_OF_RANGE: InvalidRequest,
    grpc.StatusCode.RESOURCE_EXHAUSTED: NoSpace,
}
_NO_SPACE = ("no space left on device", "disk quota exceeded")
_NOT_EXECUTABLE = ("permission denied", "exec format error", "is a directory")
# Matches a program name quoted by runc or crun, up to a character that shows it is a whole command line.
_COMMAND_IN_ONE_WORD = re.compile(r"""(?:exec: "|executable file `)([^\s"`\\=]*)[\s\\=]""")
_RUNC_PREFIXES = (
    "failed to create shim task: ",
    "failed to create task: ",
    "OCI runtime create failed: ",
    "OCI runtime start failed: ",
    "OCI runtime exec failed: ",
    "exec failed: ",
    "runc create failed: ",
    "unable to start container process: ",
)


def from_status(method: str, status: grpc.StatusCode | None, details: str) -> RuntimeFailure:
    """Returns the error for a failed call to a method such as "tasks.v1.Tasks/Start"."""
    lower_details = details.lower()
    if any(phrase in lower_details for phrase in _NO_SPACE):
        return NoSpace(f"the disk is full: {details}")
    if "OCI runtime" in details or "failed to create shim" in details:
        return CannotStart(_without_arguments(readable_runc_message(details)))
    kind = _BY_STATUS.get(status, RuntimeFailure) if status is not None else RuntimeFailure
    return kind(f"containerd refused {method.rpartition('/')[2]}: {details or status}")


def _without_arguments(message: str) -> str:
    """Removes the arguments from a command line that was mistakenly given as the program's name.

    Accounts with the viewer role can read the message, and the arguments may hold a password.
    """
    if (match := _COMMAND_IN_ONE_WORD.search(message)) is None:
        return message
    reason = next((phrase for phrase in _NOT_EXECUTABLE if phrase in message), "executable file not found")
    return f'exec: "{match[1]} ...": {reason}; in a list, the program and each argument need an item of their own'


def readable_runc_message(details: str) -> str:
    """Strips the prefixes that containerd and the shim add to runc's message."""
    text = details
    while True:
        stripped_text = text
        for prefix in _RUNC_PREFIXES:
            stripped_text = stripped_text.removeprefix(prefix)
        if stripped_text == text:
            return text.removesuffix(": unknown")
        text = stripped_text
