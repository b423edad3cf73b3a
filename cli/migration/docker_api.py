"""Reads Docker's Engine API over its Unix socket. This client can only send GET requests.

Paths have no version, so the daemon uses its latest. See https://docs.docker.com/reference/api/engine/.
"""

from __future__ import annotations

import http.client
import json
import urllib.parse
from typing import Any

from connection.failure import EXIT_UNREACHABLE, EXIT_USAGE, CommandFailed
from connection.system import unix_socket

ANSWER_SECONDS_MAX = 60.0
ANSWER_BYTES_MAX = 256 << 20


class Docker:
    """Queries the daemon at a URL like "unix:///path". Errors are raised as CommandFailed for `operation`."""

    def __init__(self, url: str, operation: str) -> None:
        self._operation = operation
        scheme, separator, path = url.partition("://")
        if separator and scheme != "unix":
            forward = "ssh -nNT -L /tmp/docker.sock:/var/run/docker.sock HOST"
            message = f"{url}: only unix:// is understood; for another host forward its socket (`{forward}`)"
            raise CommandFailed(operation, message, EXIT_USAGE)
        self.path = path if separator else url

    def get(self, path: str, **parameters: str) -> Any:
        """Returns the parsed JSON response, or None for a 404."""
        query = f"?{urllib.parse.urlencode(parameters)}" if parameters else ""
        connection = _Connection(self.path)
        try:
            connection.request("GET", urllib.parse.quote(path) + query)
            response = connection.getresponse()
            body = response.read(ANSWER_BYTES_MAX + 1)
            if response.status == http.client.NOT_FOUND:
                return None
            if len(body) > ANSWER_BYTES_MAX:
                raise CommandFailed(
                    self._operation, f"Docker's answer to {path} is larger than {ANSWER_BYTES_MAX >> 20} MiB"
                )
            response_json = json.loads(body)
        except FileNotFoundError:
            message = f"there is no {self.path}; name Docker's socket by --docker-host unix:///PATH"
            raise CommandFailed(self._operation, message, EXIT_UNREACHABLE) from None
        except PermissionError:
            message = f"you may not use {self.path}: run this as root, or as a member of the group docker"
            raise CommandFailed(self._operation, message, EXIT_UNREACHABLE) from None
        except (OSError, http.client.HTTPException, ValueError) as error:
            message = f"no Docker answers at {self.path}: {error or type(error).__name__}"
            raise CommandFailed(self._operation, message, EXIT_UNREACHABLE) from error
        finally:
            connection.close()
        if response.status != http.client.OK:
            reason = response_json.get("message") if isinstance(response_json, dict) else ""
            raise CommandFailed(self._operation, f"Docker refuses {path}: {reason or response.status}")
        return response_json


class _Connection(http.client.HTTPConnection):
    def __init__(self, path: str) -> None:
        super().__init__("docker", timeout=ANSWER_SECONDS_MAX)
        self._path = path

    def connect(self) -> None:
        self.sock = unix_socket()
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)
