"""Defines a dummy host, on which services and policies are test-planned before they are stored. Pure."""

from __future__ import annotations

from ipaddress import IPv4Network

from net.model import Host, NetworkConfig

SAMPLE_CONFIG = NetworkConfig("10.112.0.0/13", "10.120.0.0/16", ipv6_prefix="fd00::/96")
SAMPLE_HOST = Host("sample", "sample", "192.0.2.1", "10.112.0.0/16", "10.112.0.1", "02:00:00:00:00:01", 1)
_TASKS = IPv4Network(SAMPLE_HOST.block)
_VIPS = IPv4Network(SAMPLE_CONFIG.vip_pool)


def task_address(number: int) -> str:
    return str(_TASKS[number + 2])


def virtual_address(number: int) -> str:
    return str(_VIPS[number + 1])
