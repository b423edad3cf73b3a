"""Builds the virtual switch of a lab (a test cluster on one machine): a bridge in its own network namespace.

Each namespace is kept alive by one process, its "holder". When that exits, the kernel removes the namespace's bridge,
veth links and addresses. A partition moves the ports of the isolated hosts to a second bridge. Their links stay up but
packets do not arrive, as when a cable between two switches breaks.
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from lab import name_server
from lab.layout import (
    SWITCH_ADDRESS,
    UNDERLAY_IPV6_PREFIX_BITS,
    UNDERLAY_PREFIX_BITS,
    LabError,
    both_addresses,
)
from lab.processes import ProcessIdentity, identify_process, kill_and_wait

MAIN_BRIDGE = "main"
_COMMAND_TIMEOUT_SECONDS = 20


def in_network(holder: ProcessIdentity, argv: Sequence[str]) -> list[str]:
    """Returns a command that runs `argv` in the network namespace of `holder`.

    It uses nsenter because `ip netns exec` mounts a /sys in which runc finds no cgroups.
    """
    return ["nsenter", f"--net=/proc/{holder.pid}/ns/net", "--", *argv]


def configure(holder: ProcessIdentity, lines: Sequence[str]) -> None:
    """Runs `ip -batch` in the namespace of `holder`. Raises LabError with ip's message."""
    run_command(holder, ["ip", "-batch", "-"], "\n".join(lines) + "\n")


def hold_namespace(program: Sequence[str] = ("sh", "-c", "echo ready; exec sleep infinity")) -> ProcessIdentity:
    """Starts a program that holds a new network namespace, and waits for its first line."""
    holder = start_detached(["unshare", "--net", "--", *program], "no network namespace could be made")
    with killed_on_failure(holder):
        if _network_of(str(holder.pid)) == _network_of("self"):
            raise LabError("no network namespace could be made: unshare left its program in the machine's own")
    return holder


def start_detached(command: Sequence[str], failure: str) -> ProcessIdentity:
    """Starts a process that outlives this one, and waits for its first line of output.

    If there is none, raises LabError with `failure` as the start of the message.
    """
    process = subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True
    )
    assert process.stdout is not None and process.stderr is not None
    with process.stdout, process.stderr:
        if not process.stdout.readline():
            process.kill()
            raise LabError(f"{failure}: {process.stderr.read().decode().strip()}")
    # Suppress Popen's warning about a running child. The caller tracks it by its PID from here on.
    process.returncode = 0
    return identify_process(process.pid)


@contextlib.contextmanager
def killed_on_failure(process: ProcessIdentity) -> Iterator[None]:
    """Kills the process if the block fails. Use it until the process is saved in the lab's state for later cleanup."""
    try:
        yield
    except BaseException:
        kill_and_wait(process)
        raise


def _network_of(pid: str) -> str:
    return str(Path(f"/proc/{pid}/ns/net").readlink())


def make_switch() -> ProcessIdentity:
    """Creates the switch's namespace, with a bridge, a name server and no route out of the lab."""
    server = [sys.executable, "-I", "-S", name_server.__file__, SWITCH_ADDRESS]
    # In a namespace without any address, bind(2) treats every address as a broadcast address, and the socket then does
    # not send from it. So the loopback device comes up first.
    holder = hold_namespace(["sh", "-c", 'ip link set lo up && exec "$@"', "sh", *server])
    configure(
        holder,
        [
            f"link add {MAIN_BRIDGE} type bridge forward_delay 0",
            *_addresses(SWITCH_ADDRESS, MAIN_BRIDGE),
            f"link set {MAIN_BRIDGE} up",
            "route add unreachable default",
            "route add unreachable ::/0",
        ],
    )
    run_command(
        holder, ["sh", "-c", "echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding"]
    )
    return holder


def connect(
    switch: ProcessIdentity, peer: ProcessIdentity, name: str, address: str, gateway: str = SWITCH_ADDRESS
) -> None:
    """Connects eth0 in `peer`'s namespace to port `name` of the switch, replacing any existing link.

    The MAC address derives from the IP address, so it survives a power cut like a real card's. Otherwise peers would
    use a stale ARP entry for up to eight seconds (DELAY, then three probes).

    If `gateway` is not the default, `switch` is the router of a simulated site, which has no IPv6.
    """
    if gateway == SWITCH_ADDRESS:
        ipv4 = both_addresses(address)[0]
        addresses = _addresses(address, "eth0")
        routes = [f"route add ::/0 via {both_addresses(SWITCH_ADDRESS)[1]} dev eth0"]
    else:
        ipv4 = address
        addresses = [f"address add {address}/{UNDERLAY_PREFIX_BITS} dev eth0"]
        routes = []
    disconnect(switch, name)
    configure(
        switch,
        [
            f"link add {name} type veth peer name eth0 address {_mac(ipv4)} netns {peer.pid}",
            f"link set {name} master {MAIN_BRIDGE}",
            f"link set {name} up",
        ],
    )
    configure(peer, ["link set lo up", *addresses, "link set eth0 up", f"route add default via {gateway}", *routes])


def _mac(address: str) -> str:
    """Derives a locally administered MAC address from an IPv4 address."""
    return "02:fa:" + ":".join(f"{int(octet):02x}" for octet in address.split("."))


def _addresses(address: str, device: str) -> list[str]:
    ipv4, ipv6 = both_addresses(address)
    return [
        f"address add {ipv4}/{UNDERLAY_PREFIX_BITS} dev {device}",
        f"address add {ipv6}/{UNDERLAY_IPV6_PREFIX_BITS} dev {device} nodad",
    ]


def disconnect(switch: ProcessIdentity, name: str) -> None:
    """Removes the port, if it exists."""
    _change_port(switch, name, f"link delete {name}")


def set_dropping_packets(switch: ProcessIdentity, name: str, *, silent: bool) -> None:
    """Makes the port drop all packets, or pass them again.

    A bridge forwards nothing for a dormant port, while the link's other end keeps its carrier.
    """
    _change_port(switch, name, f"link set {name} {'mode dormant state dormant' if silent else 'mode default state up'}")


def _change_port(switch: ProcessIdentity, name: str, line: str) -> None:
    if name in ports(switch):
        try:
            configure(switch, [line])
        except LabError:
            if name in ports(switch):  # otherwise the kernel removed it along with its namespace
                raise


def ports(switch: ProcessIdentity) -> dict[str, str]:
    """Maps port names to their bridges."""
    listing = run_command(switch, ["ip", "-o", "link", "show", "type", "veth"])
    bridge_by_port: dict[str, str] = {}
    for line in listing.splitlines():
        fields = line.split()
        name = fields[1].rstrip(":").partition("@")[0]
        if "master" in fields:  # the uplinks of sites are on no bridge
            bridge_by_port[name] = fields[fields.index("master") + 1]
    return bridge_by_port


def move_ports(switch: ProcessIdentity, names: Sequence[str], bridge: str) -> None:
    """Moves ports to `bridge`, creating it if necessary."""
    lines = []
    if bridge != MAIN_BRIDGE and bridge not in _bridges(switch):
        lines += [f"link add {bridge} type bridge forward_delay 0", f"link set {bridge} up"]
    lines += [f"link set {name} master {bridge}" for name in names]
    if lines:
        configure(switch, lines)


def drop_side_bridges(switch: ProcessIdentity) -> None:
    """Removes all bridges but the main one; call when no port is on them."""
    lines = [f"link delete {name}" for name in _bridges(switch) if name != MAIN_BRIDGE]
    if lines:
        configure(switch, lines)


def _bridges(switch: ProcessIdentity) -> list[str]:
    listing = run_command(switch, ["ip", "-o", "link", "show", "type", "bridge"])
    return [line.split()[1].rstrip(":") for line in listing.splitlines()]


def run_command(holder: ProcessIdentity, argv: Sequence[str], input_text: str = "") -> str:
    """Runs a program in the namespace of `holder`, feeds it `input_text` and returns its output. Raises LabError."""
    command = in_network(holder, argv)
    result = subprocess.run(
        command, input=input_text, capture_output=True, text=True, timeout=_COMMAND_TIMEOUT_SECONDS, check=False
    )
    if result.returncode != 0:
        attempted = "; ".join(input_text.splitlines()) or " ".join(argv)
        raise LabError(f"the lab's network could not be set up: {result.stderr.strip()} (in: {attempted})")
    return result.stdout
