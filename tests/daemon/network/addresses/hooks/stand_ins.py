"""Stand-ins on loopback for the APIs of Hetzner and Cloudflare, written from their documents."""

from __future__ import annotations

import contextlib
import itertools
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

TOKEN = "token-of-the-tests"
Answer = tuple[int, Any]


class Hetzner:
    def __init__(self) -> None:
        self.floating_ips = [{"id": number, "ip": f"198.51.100.{number}", "server": None} for number in range(1, 61)]
        self.floating_ips.append({"id": 61, "ip": "2001:db8:1::/64", "server": None})
        self.servers = [
            {"id": 7, "name": "host-1", "public_net": {"ipv4": {"ip": "192.0.2.1"}}, "private_net": []},
            {"id": 8, "name": "cx22-fsn1", "public_net": {"ipv4": None}, "private_net": [{"ip": "10.0.0.3"}]},
        ]
        self.rrsets: dict[tuple[str, str], dict[str, Any]] = {}
        self.outcome: dict[str, Any] = {"status": "success"}

    def refusal(self, status: int, code: str, message: str = "") -> Answer:
        return status, {"error": {"code": code, "message": message or code}}

    def answer(self, method: str, path: list[str], query: dict[str, str], body: Any) -> Answer:
        match method, *path:
            case "GET", "floating_ips" | "servers" | "zones" as kind:
                found = [{"id": 4, "name": "example.test"}] if kind == "zones" else getattr(self, kind)
                found = [each for each in found if query.get("name") in (None, each.get("name"))]
                page, size = int(query.get("page", 1)), min(int(query.get("per_page", 25)), 50)
                meta = {"pagination": {"next_page": page + 1 if page * size < len(found) else None}}
                return 200, {kind: found[(page - 1) * size : page * size], "meta": meta}
            case "GET", "actions", "1":
                return 200, {"action": {"id": 1, "command": "change", **self.outcome}}
            case "POST", "floating_ips", number, "actions", action:
                floating = self.floating_ips[int(number) - 1]
                if action == "assign" and floating["server"] is not None:
                    return self.refusal(422, "floating_ip_assigned")
                floating["server"] = body["server"] if action == "assign" else None
            case "POST", "zones", "4", "rrsets":
                if body["ttl"] < 60 or (body["name"], body["type"]) in self.rrsets:
                    return self.refusal(400, "invalid_input")
                self.rrsets[body["name"], body["type"]] = body
            case "POST", "zones", "4", "rrsets", name, kind, "actions", "add_records":
                rrset = self.rrsets.setdefault((name, kind), {"ttl": body.get("ttl"), "records": []})
                if body.get("ttl", rrset["ttl"]) != rrset["ttl"]:
                    return self.refusal(400, "invalid_input")
                rrset["records"] += body["records"]
            case "POST", "zones", "4", "rrsets", name, kind, "actions", "remove_records":
                rrset = self.rrsets[name, kind]
                rrset["records"] = [each for each in rrset["records"] if each not in body["records"]]
                if not rrset["records"]:
                    del self.rrsets[name, kind]
            case _, "zones", "4", "rrsets", name, kind, *action if (name, kind) in self.rrsets:
                if method == "GET":
                    return 200, {"rrset": self.rrsets[name, kind]}
                if method == "DELETE":
                    del self.rrsets[name, kind]
                else:
                    field = {"set_records": "records", "change_ttl": "ttl"}[action[1]]
                    self.rrsets[name, kind][field] = body[field]
            case _:
                return self.refusal(404, "not_found")
        return 201, {"action": {"id": 1, "command": "change", "status": "running"}}


class Cloudflare:
    def __init__(self) -> None:
        self.records: dict[str, dict[str, Any]] = {}
        self.fewest = 1_000  # records while a batch was applied
        self._ids = map(str, itertools.count())

    def refusal(self, status: int, _code: str, message: str) -> Answer:
        return status, {"success": False, "errors": [{"code": 1004, "message": message}], "result": None}

    def add(self, **fields: Any) -> None:
        key = next(self._ids)
        self.records[key] = {"id": key, **fields}

    def answer(self, method: str, path: list[str], query: dict[str, str], body: Any) -> Answer:
        match method, *path:
            case "GET", "zones":
                return 200, {"result": [{"id": "z"}] * (query["name"] == "example.test")}
            case "GET", "zones", "z", "dns_records":
                return 200, {"result": [each for each in self.records.values() if each["name"] == query["name.exact"]]}
            case "POST", "zones", "z", "dns_records", "batch":
                if any(1 < each["ttl"] < 60 for each in (*body.get("patches", ()), *body.get("posts", ()))):
                    return self.refusal(400, "", "TTL must be between 60 and 86400 seconds, or 1 for Automatic.")
                for each in body.get("deletes", ()):
                    del self.records[each["id"]]
                    self.fewest = min(self.fewest, len(self.records))
                for each in body.get("patches", ()):
                    self.records[each["id"]].update(each)
                for each in body.get("posts", ()):
                    self.add(**each)
                return 200, {"success": True, "result": {}}
        return self.refusal(404, "", "no such path")


@contextlib.contextmanager
def serving(api: Hetzner | Cloudflare, writes: list[str]) -> Iterator[str]:
    """Yields its URL. `writes` gets the path of each request that is no GET."""

    class Handler(BaseHTTPRequestHandler):
        def handle_any(self) -> None:
            url, sent = urlsplit(self.path), self.headers["Authorization"]
            body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
            writes.extend([url.path] * (self.command != "GET"))
            if sent == f"Bearer {TOKEN}":
                path = unquote(url.path).removeprefix("/v1/").split("/")
                status, answer = api.answer(self.command, path, dict(parse_qsl(url.query)), body)
            else:
                status, answer = api.refusal(401, "unauthorized", f"cannot authenticate {sent}")
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

        do_GET = do_POST = do_DELETE = handle_any

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1"
        finally:
            server.shutdown()
            thread.join()
