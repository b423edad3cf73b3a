"""Manages DNS records at Cloudflare (developers.cloudflare.com/api, version 4). Tested only against a mock."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from typing import Any

from daemon.network.addresses.hooks.provider import Failure, Records, possible_zones
from daemon.network.addresses.hooks.web_api import TTL_S_MIN, WebApi

URL = "https://api.cloudflare.com/client/v4"
RECORDS_MAX = 1000  # per name
AUTOMATIC_TTL = 1  # the only TTL that a proxied record can have


class Hook:
    def __init__(self, variables: Mapping[str, str]) -> None:
        self._api = WebApi(variables.get("CLOUDFLARE_BASE_URL", URL), variables["CLOUDFLARE_API_TOKEN"], _error_of)

    def replace(self, name: str, records: Records, ttl_s: int) -> None:
        """Replaces the records.

        Deletions go in a second batch: Cloudflare runs a batch's deletions first and propagates each record separately,
        which could leave the name empty.
        """
        path, existing_records = self._records(name)
        batch: dict[str, list[dict[str, Any]]] = {"deletes": [], "patches": [], "posts": []}
        proxied = any(entry.get("proxied") for entry in existing_records if entry["type"] in records)
        ttl_s = AUTOMATIC_TTL if proxied else max(ttl_s, TTL_S_MIN)
        for kind, values in records.items():
            existing_by_value = {_value(entry): entry for entry in existing_records if entry["type"] == kind}
            obsolete_records = [entry for value, entry in existing_by_value.items() if value not in values]
            for value in values:
                fields = {"name": name, "type": kind, "content": f'"{value}"' if kind == "TXT" else value, "ttl": ttl_s}
                if value not in existing_by_value and not obsolete_records:
                    batch["posts"].append(fields if kind == "TXT" else {**fields, "proxied": proxied})
                elif value not in existing_by_value or (existing_by_value[value]["ttl"] != ttl_s and not proxied):
                    batch["patches"].append(
                        {**fields, "id": (existing_by_value.get(value) or obsolete_records.pop())["id"]}
                    )
            batch["deletes"] += [{"id": entry["id"]} for entry in obsolete_records]
        for keys in (("patches", "posts"), ("deletes",)):
            if body := {key: batch[key] for key in keys if batch[key]}:
                self._api.post(f"{path}/batch", body)

    def texts(self, name: str) -> list[str]:
        return [_value(entry) for entry in self._records(name)[1] if entry["type"] == "TXT"]

    def add_text(self, name: str, value: str, ttl_s: int) -> None:
        path, existing_records = self._records(name)
        if not _with_text(existing_records, value):
            record = {"name": name, "type": "TXT", "content": f'"{value}"', "ttl": max(ttl_s, TTL_S_MIN)}
            self._api.post(f"{path}/batch", {"posts": [record]})

    def remove_text(self, name: str, value: str) -> None:
        path, existing_records = self._records(name)
        if matches := _with_text(existing_records, value):
            self._api.post(f"{path}/batch", {"deletes": [{"id": entry["id"]} for entry in matches]})

    def _records(self, name: str) -> tuple[str, list[Any]]:
        for zone in possible_zones(name):
            for zone_info in self._api.get("/zones", name=zone)["result"]:
                path = f"/zones/{zone_info['id']}/dns_records"
                entries = self._api.call("GET", path, params={"name.exact": name, "per_page": RECORDS_MAX})["result"]
                return path, [entry for entry in entries if entry["name"] == name]
        raise Failure(f"the token sees no zone for {name}; it needs the permissions Zone Read and DNS Write")


def _with_text(records: list[Any], value: str) -> list[Any]:
    return [record for record in records if record["type"] == "TXT" and _value(record) == value]


def _value(record: Any) -> str:
    content: str = record["content"]
    return content.strip('"') if record["type"] == "TXT" else str(ipaddress.ip_address(content))


def _error_of(body: Any) -> tuple[object, str]:
    first = body["errors"][0]
    return first["code"], ": ".join(error["message"] for error in (first, *first.get("error_chain", ())))
