"""Manages Floating IPs and DNS records in the Hetzner Cloud (docs.hetzner.cloud). Tested only against a mock."""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Iterator, Mapping
from typing import Any

from daemon.network.addresses.hooks.provider import Failure, Records, possible_zones
from daemon.network.addresses.hooks.web_api import TTL_S_MIN, ApiFailure, WebApi
from proto.process.backoff import delay_after

URL = "https://api.hetzner.cloud/v1"
PER_PAGE = 50
PAGES_MAX = 200
POLL_S = 1.0  # DNS actions take about 20 s, and a project may make 3,600 requests an hour
POLL_S_MAX = 8.0
POLLS_MAX = 9


class Hook:
    def __init__(self, variables: Mapping[str, str]) -> None:
        self._api = WebApi(variables.get("HCLOUD_ENDPOINT", URL), variables["HCLOUD_TOKEN"], _error_of)

    def assign(self, address: str, host: str, host_address: str) -> None:
        """Assigns the Floating IP that contains `address` to the host. An IPv6 Floating IP is a whole /64."""
        target = ipaddress.ip_address(address)
        floating = next(
            (
                floating_ip
                for floating_ip in self._list_all("floating_ips")
                if target in ipaddress.ip_network(floating_ip["ip"])
            ),
            None,
        )
        if floating is None:
            raise Failure(f"the token's project has no Floating IP {address}")
        server = self._server(host, host_address)
        actions = f"/floating_ips/{floating['id']}/actions"
        if floating["server"] == server:
            return
        try:
            self._run_action("POST", f"{actions}/assign", {"server": server})
        except ApiFailure as failure:
            if failure.code != "floating_ip_assigned":
                raise
            self._run_action("POST", f"{actions}/unassign")
            self._run_action("POST", f"{actions}/assign", {"server": server})

    def replace(self, name: str, records: Records, ttl_s: int) -> None:
        """Replaces the records, one RRSet per type. Deletions come last."""
        (rrsets, label) = self._locate(name)
        ttl_s = max(ttl_s, TTL_S_MIN)
        for kind, values in sorted(records.items(), key=lambda item: not item[1]):
            path = f"{rrsets}/{label}/{kind}"
            old_rrset = self._rrset(path)
            new_records = [{"value": f'"{value}"' if kind == "TXT" else value} for value in values]
            if old_rrset is None:
                if values:
                    self._run_action(
                        "POST", rrsets, {"name": label, "type": kind, "ttl": ttl_s, "records": new_records}
                    )
            elif not values:
                self._run_action("DELETE", path)
            else:
                if sorted(_values(old_rrset)) != sorted(values):
                    self._run_action("POST", f"{path}/actions/set_records", {"records": new_records})
                if old_rrset["ttl"] != ttl_s:
                    self._run_action("POST", f"{path}/actions/change_ttl", {"ttl": ttl_s})

    def texts(self, name: str) -> list[str]:
        rrsets, label = self._locate(name)
        rrset = self._rrset(f"{rrsets}/{label}/TXT")
        return _values(rrset) if rrset is not None else []

    def add_text(self, name: str, value: str, ttl_s: int) -> None:
        rrsets, label = self._locate(name)
        old_rrset = self._rrset(f"{rrsets}/{label}/TXT")
        body = {"records": [{"value": f'"{value}"'}]}
        if old_rrset is None or value not in _values(old_rrset):
            ttl = {"ttl": max(ttl_s, TTL_S_MIN)} if old_rrset is None else {}
            self._run_action("POST", f"{rrsets}/{label}/TXT/actions/add_records", {**body, **ttl})

    def remove_text(self, name: str, value: str) -> None:
        rrsets, label = self._locate(name)
        if (old_rrset := self._rrset(f"{rrsets}/{label}/TXT")) is not None and value in _values(old_rrset):
            self._run_action(
                "POST", f"{rrsets}/{label}/TXT/actions/remove_records", {"records": [{"value": f'"{value}"'}]}
            )

    def _server(self, host: str, host_address: str) -> int:
        for server in self._api.get("/servers", name=host)["servers"]:
            return int(server["id"])
        server_ids = [server["id"] for server in self._list_all("servers") if host_address in _addresses(server)]
        if len(server_ids) != 1:
            raise Failure(f"no server is named {host}, and {len(server_ids)} have the address {host_address}")
        return int(server_ids[0])

    def _locate(self, name: str) -> tuple[str, str]:
        """Returns the API path of the zone's RRSets, and the name relative to that zone."""
        for zone in possible_zones(name):
            for zone_info in self._api.get("/zones", name=zone)["zones"]:
                return f"/zones/{zone_info['id']}/rrsets", name.removesuffix(zone).removesuffix(".") or "@"
        raise Failure(f"the token's project has no zone for {name}")

    def _rrset(self, path: str) -> Any:
        try:
            return self._api.get(path)["rrset"]
        except ApiFailure as failure:
            if failure.code != "not_found":
                raise
        return None

    def _list_all(self, kind: str) -> Iterator[Any]:
        for page in range(1, PAGES_MAX + 1):
            body = self._api.get(f"/{kind}", page=page, per_page=PER_PAGE)
            yield from body[kind]
            if not body["meta"]["pagination"]["next_page"]:
                return

    def _run_action(self, method: str, path: str, body: object = None) -> None:
        """Starts an API action and waits until it ends."""
        action = self._api.call(method, path, json=body)["action"]
        for polls in range(1, POLLS_MAX + 1):
            if action["status"] == "success":
                return
            if action["status"] == "error":
                raise Failure(f"{action['command']} failed: {action['error']['message']}")
            time.sleep(delay_after(polls, POLL_S, POLL_S_MAX))
            action = self._api.get(f"/actions/{action['id']}")["action"]
        raise Failure(f"{action['command']} did not end in time")


def _addresses(server: Any) -> list[str]:
    return [item["ip"] for item in (server["public_net"]["ipv4"], *server["private_net"]) if item]


def _values(rrset: Any) -> list[str]:
    return [item["value"].strip('"') for item in rrset["records"]]


def _error_of(body: Any) -> tuple[object, str]:
    return body["error"]["code"], body["error"]["message"]
