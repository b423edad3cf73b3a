"""HTTP servers outside the cluster, such as an identity provider."""

from __future__ import annotations

from typing import Any

from daemon.access.oidc.http import Request


class SimulatedWeb:
    def __init__(self) -> None:
        self.servers: dict[str, Any] = {}  # by origin; each has a `send` like this one

    async def send(self, request: Request) -> tuple[int, bytes]:
        server = self.servers.get("/".join(request.url.split("/")[:3]))
        if server is None:
            raise OSError("Name or service not known")
        return await server.send(request)
