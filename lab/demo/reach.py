"""Reports which URLs respond. Runs on a lab host, with only the standard library.

`python reach.py http://A:P/ redis://B:P ...` prints a JSON list with one {"ok", "ms", "text"} object per URL.
"""

from __future__ import annotations

import json
import socket
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

TIMEOUT_SECONDS = 3.0


def fetch_text(url: str) -> str:
    """Returns the response's text. Raises OSError on failure."""
    parts = urllib.parse.urlsplit(url)
    if parts.scheme == "http":
        with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:  # noqa: S310
            return str(response.read(65536).decode())
    address = (parts.hostname or "", parts.port or 0)
    with socket.create_connection(address, TIMEOUT_SECONDS) as connection:
        connection.sendall(b"PING\r\n")
        return connection.recv(100).decode().strip()


def main() -> None:
    results: list[dict[str, object]] = []
    for url in sys.argv[1:]:
        start_time = time.monotonic()
        try:
            text = fetch_text(url)
            ok = True
        except (OSError, ValueError) as error:
            text = str(error)
            ok = False
        results.append({"ok": ok, "ms": (time.monotonic() - start_time) * 1e3, "text": text})
    print(json.dumps(results))


if __name__ == "__main__":
    main()
