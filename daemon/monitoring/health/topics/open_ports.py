"""Says which published ports of a host are open to the network, and what its firewall has to do with that. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from daemon.monitoring.health.findings import shown_note
from daemon.monitoring.health.topics.other_programs import PACKET_FILTERS
from net.neighbours.admission import Admits
from net.neighbours.port_access import PortAccess
from proto.doctor_pb2 import Finding


def open_port_findings(ports: Sequence[PortAccess], obeys_firewall: bool, has_firewall: bool) -> Iterator[Finding]:
    """`has_firewall` means that one drops incoming connections by default."""
    if not obeys_firewall:
        is_bypassed = any(admits is not Admits.EVERYBODY for port in ports for admits in port.admits.values())
        if ports and (has_firewall or is_bypassed):
            yield shown_note(
                PACKET_FILTERS,
                f"published ports bypass this host's firewall, and are open to the network: {_names(ports)}",
                "`fairway network firewall obey` lets the firewall decide; or publish a port at 127.0.0.1",
            )
        return
    if admitted := [_name(port) + _limits(port) for port in ports if any(port.admits.values())]:
        yield shown_note(PACKET_FILTERS, f"published ports that this host's firewall admits: {', '.join(admitted)}")
    if closed := closed_ports(ports):
        yield shown_note(
            PACKET_FILTERS,
            f"published ports that this host's firewall closes: {', '.join(closed)}",
            "if outside clients need one, open it as for a program of the host",
        )
    if unknown := [port for port in ports if not port.admits]:
        yield shown_note(PACKET_FILTERS, f"published ports that were not examined, and may be open: {_names(unknown)}")


def route_port_findings(ports: Sequence[PortAccess]) -> Iterator[Finding]:
    """`ports` are those of the proxy, for which the firewall always decides."""
    if closed := closed_ports(ports):
        yield shown_note(
            PACKET_FILTERS,
            f"this host's firewall closes ports of routes: {', '.join(closed)}",
            "open them, unless clients come through a tunnel or another host",
        )


def closed_ports(ports: Sequence[PortAccess]) -> list[str]:
    return [_name(port) for port in ports if port.admits and not any(port.admits.values())]


def _names(ports: Sequence[PortAccess]) -> str:
    return ", ".join(map(_name, ports))


def _name(access: PortAccess) -> str:
    port = access.port
    return f"{port.published}/{port.protocol}{port.address and ' at '}{port.address}"


def _limits(access: PortAccess) -> str:
    """Describes a port that is not open to everybody at every address."""
    everybody = [address for address, admits in access.admits.items() if admits is Admits.EVERYBODY]
    if len(everybody) == len(access.admits):
        return ""
    limits = [f"at {' and '.join(everybody)}"] if everybody else []
    limits += ["to some clients"] if Admits.SOME in access.admits.values() else []
    return f" (only {' and '.join(limits)})"
