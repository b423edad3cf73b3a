"""Envoy is shown all that a host would give it, and nothing more than once."""

from __future__ import annotations

import json
from pathlib import Path

from daemon.network.ingress.sample_host import envoy_bootstraps
from net.proxy.model import ProxySettings
from spec.app import read_app
from spec.problems import Diagnostics

SETTINGS = ProxySettings(Path("/nowhere"), Path("/nowhere"), 65_534)


def bootstraps(host_count: int) -> list[dict]:
    route = {"hosts": [f"{each}.test" for each in range(host_count)], "tls": "cluster"}
    own = {"export": True, "http": {"port": 80, "mesh": True, "routes": [route]}}
    service = {"image": "any:1", "networks": {"default": None}, "x-fairway": own}
    return envoy_bootstraps(read_app({"name": "shop", "services": {"web": service}}, Diagnostics(), {}), SETTINGS)


def test_they_have_the_real_listeners_of_both_proxies_and_read_no_file() -> None:
    files = bootstraps(1)
    own, of_regions = ({each["name"] for each in file["static_resources"]["listeners"]} for file in files)
    assert own >= {"http", "https", "quic", "mesh-in", "mesh-out"} and "gateway" in of_regions
    assert "path_config_source" not in json.dumps(files)


def test_a_further_host_name_adds_its_key_and_no_filters() -> None:
    one, many = bootstraps(1)[0], bootstraps(10)[0]
    assert len(many["static_resources"]["secrets"]) == len(one["static_resources"]["secrets"]) + 9
    assert json.dumps(many).count("HttpConnectionManager") == json.dumps(one).count("HttpConnectionManager")
