"""Defines `x-fairway.export`, which lets other regions call a service and lets it fail over to them.

A "region" is one of several independent clusters that are linked.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping; a bare
value sets the key `short`. With `restarts=False`, a change replaces no tasks. `at` is the key being checked, and
collects its errors.
"""

from __future__ import annotations

from typing import Any

from proto import objects_pb2 as objects
from spec.http.fields import PORT
from spec.kinds import Flag, Text, TextList
from spec.problems import KeyPath
from spec.table import Field, Part, Table

PORTS_MAX = 16
REGIONS_MAX = 64
REGION = Text(r"[a-z]([a-z0-9-]{0,30}[a-z0-9])?", "eu or us-east", what="the name of a region")

TABLE = Table(
    Field(
        "ports",
        "ports",
        TextList(PORT, count_max=PORTS_MAX, what="ports"),
        "TCP ports of the tasks; default: `http.port`, or else those in `expose` and `ports`",
        needs_value=True,
    ),
    Field(
        "regions",
        "regions",
        TextList(REGION, count_max=REGIONS_MAX, what="regions"),
        "Regions that may call it; default: all",
        needs_value=True,
    ),
    Field("failover", "failover", Flag(), "Without a task that answers, use the same export of the nearest region"),
)


class _Export(Part):
    """Reads either a boolean or a mapping of export settings."""

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        if not isinstance(value, dict):
            if Flag().parse(value):
                message.export.SetInParent()
            return
        for key in ("ports", "regions"):
            if value.get(key) == []:
                at[key].refuse("is empty; remove it for the default, or remove export")
        super().fill(value, message, name, at)


def exported_ports(spec: objects.ServiceSpec) -> list[int]:
    """Returns the TCP ports that an exported service offers to other regions."""
    tcp_ports = (port.target for port in spec.ports if port.protocol == "tcp")
    return sorted(set(spec.export.ports or ([spec.http.port] if spec.http.port else tcp_ports)))


def names_regions(policy: objects.Policy | objects.ServicePolicy) -> bool:
    """Returns whether any rule of the policy has a peer in another region."""
    return any(peer.HasField("remote") for rule in (*policy.ingress.rules, *policy.egress.rules) for peer in rule.peers)


def uses_regions(spec: objects.ServiceSpec) -> bool:
    """Returns whether the service is exported or its policy names a region.

    Both need feature level 8, a version of the cluster's data that all hosts must support.
    """
    return spec.HasField("export") or names_regions(spec.policy)


def _check_in_service(context: Any, at: KeyPath) -> None:
    spec = context.spec
    ports = exported_ports(context.spec)
    if not spec.networks:
        at.refuse("needs a network; it cannot be combined with network_mode")
    elif not 0 < len(ports) <= PORTS_MAX:
        at.refuse(f"needs 1 to {PORTS_MAX} TCP ports; write export: {{ports: [8000]}}")
    if not spec.export.failover:
        return
    if spec.endpoint_mode == objects.ENDPOINT_MODE_DNSRR:
        at["failover"].refuse("needs a virtual IP; it cannot be combined with endpoint_mode: dnsrr")
    if spec.http.mesh.transparent and spec.http.port in ports:
        at["failover"].refuse("cannot be combined with a transparent mesh")


EXPORT = Field(
    "x-fairway.export",
    "export",
    _Export(TABLE, short="ports"),
    "Let [other regions](regions.md#call-a-service-in-another-region) call the service, and fail over to them",
    restarts=False,
    rule=_check_in_service,
    needs_value=True,
)
