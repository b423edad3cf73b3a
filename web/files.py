"""Serves the web page's static files."""

from __future__ import annotations

import contextlib
import hashlib
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from web.failure import not_found
from web.request import COMPRESSED_BYTES_MIN, Headers, Request, compressed

FOLDER = Path(__file__).with_name("static")
HTML = "text/html; charset=utf-8"
CSS = "text/css; charset=utf-8"
# The mimetypes module is not used, because its table depends on the machine.
_TYPES = {
    ".html": HTML,
    ".css": CSS,
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/json",
    ".txt": "text/plain; charset=utf-8",
    ".svg": "image/svg+xml",
    ".png": "image/png",
    ".ico": "image/x-icon",
    ".woff2": "font/woff2",
}


@dataclass(frozen=True)
class _File:
    content: bytes
    compressed: bytes
    tag: str


class Files:
    """Serves files from memory. A request only selects among those found on disk, and is never used as a path."""

    def __init__(self, folder: Path = FOLDER) -> None:
        self._folder = folder
        self._files: dict[str, _File] = {}
        self._mtimes_ns: dict[Path, int] = {}
        self._load()

    async def serve(self, request: Request, name: str, headers: Headers | None = None) -> None:
        """Responds with the named file. Raises Failure if there is none."""
        self._load()
        if (file := self._files.get(name)) is None:
            raise not_found("there is no such file")
        content_type = _TYPES.get(PurePosixPath(name).suffix, "application/octet-stream")
        headers = {**(headers or {}), "etag": file.tag, "cache-control": "no-cache", "vary": "accept-encoding"}
        if file.tag in request.header("if-none-match"):
            await request.respond(304, headers)
        elif request.accepts_gzip() and len(file.content) >= COMPRESSED_BYTES_MIN:
            await request.respond(
                200, {**headers, "content-type": content_type, "content-encoding": "gzip"}, file.compressed
            )
        else:
            await request.respond(200, {**headers, "content-type": content_type}, file.content)

    def _load(self) -> None:
        """Loads new and changed files. Loaded files stay if an upgrade removes them or they become unreadable."""
        with contextlib.suppress(OSError):
            for path in self._folder.rglob("*"):
                if path.is_file() and (mtime_ns := path.stat().st_mtime_ns) != self._mtimes_ns.get(path):
                    content = path.read_bytes()
                    etag = f'W/"{hashlib.sha256(content).hexdigest()[:32]}"'
                    self._files[path.relative_to(self._folder).as_posix()] = _File(
                        content, compressed(content, 6), etag
                    )
                    self._mtimes_ns[path] = mtime_ns
