"""Connects the sites of a lab (a test cluster on one machine) through a simulated internet.

The internet is one network namespace, `core`, which is identified by the process that holds it. Each site has a router:
a namespace with the site's LAN as a bridge, and an uplink to `core`. A NAT site's router translates each host's address
one to one. A HOME site's router masquerades all hosts behind one address, and lets only replies in.

A packet is delayed once, by half the round trip, when it leaves its site.
"""

from __future__ import annotations

import sys

from lab import delay_line, switch
from lab.layout import LabError
from lab.processes import ProcessIdentity
from lab.record import SiteRecord
from lab.sites import HOME, NAT, public_prefix

MTU_BYTES_MIN = 576
MTU_BYTES_MAX = 1500
_UPLINK = "wan"  # the uplink's device name in a router
_TRANSIT_FIRST = 100  # added to a site's number to get the number of its uplink's /24 subnet
_DELAY_DEVICE = "delay"
_DELAY_TABLE = 100
_DELAY_QUEUE_PACKETS = 10000
# rp_filter is off because delayed packets arrive on the tun device instead of their sender's link.
_ROUTING = "cd /proc/sys/net/ipv4; echo 1 > ip_forward; echo 0 | tee conf/*/rp_filter conf/*/send_redirects"


def link_name(site: SiteRecord) -> str:
    """Returns the name of the site's uplink device in `core`."""
    return f"site.{site.number}"  # no host or client can have this name


def wire(core: ProcessIdentity, site: SiteRecord) -> None:
    """Turns the site's empty namespace into a router, and connects it to `core`."""
    link = link_name(site)
    block = f"{public_prefix(site.number)}.0/24"
    transit = public_prefix(site.number) if site.kind == HOME else public_prefix(_TRANSIT_FIRST + site.number)
    switch.configure(
        core,
        [
            f"link add {link} type veth peer name {_UPLINK} netns {site.router.pid}",
            f"address add {transit}.1/24 dev {link}",
            f"link set {link} up",
            *([] if site.kind == HOME else [f"route add {block} via {transit}.{site.router_byte}"]),
        ],
    )
    switch.configure(
        site.router,
        [
            "link set lo up",
            f"link add {switch.MAIN_BRIDGE} address 02:fb:00:00:00:{site.number:02x} type bridge forward_delay 0",
            f"address add {site.gateway}/24 dev {switch.MAIN_BRIDGE}",
            f"link set {switch.MAIN_BRIDGE} up",
            f"address add {transit}.{site.router_byte}/24 dev {_UPLINK}",
            f"link set {_UPLINK} up",
            f"route add default via {transit}.1",
        ],
    )
    for holder in (core, site.router):
        switch.run_command(holder, ["sh", "-ec", _ROUTING])
    if rules := _nat_rules(site):
        _nft(site.router, rules)


def _nat_rules(site: SiteRecord) -> str:
    lan = f"{site.lan_prefix}.0/24"
    block = f"{public_prefix(site.number)}.0/24"
    if site.kind == NAT:
        return f"""table ip router {{
            chain inbound {{
                type nat hook prerouting priority dstnat
                iifname {_UPLINK} dnat ip prefix to ip daddr map {{ {block} : {lan} }}
            }}
            chain outbound {{
                type nat hook postrouting priority srcnat
                oifname {_UPLINK} snat ip prefix to ip saddr map {{ {lan} : {block} }}
            }}
        }}"""
    if site.kind == HOME:
        return f"""table ip router {{
            chain inbound {{
                type filter hook prerouting priority filter
                iifname {_UPLINK} ct state != {{ established, related }} drop
            }}
            chain outbound {{
                type nat hook postrouting priority srcnat
                oifname {_UPLINK} masquerade
            }}
        }}"""
    return ""


def delay(core: ProcessIdentity, sites: list[SiteRecord], round_trip_ms: int) -> ProcessIdentity | None:
    """Delays packets that leave these sites. If the kernel lacks netem, starts and returns a process that does so."""
    netem = f"tc qdisc add dev {_UPLINK} root netem delay {round_trip_ms * 500}us limit {_DELAY_QUEUE_PACKETS}".split()
    try:
        switch.run_command(sites[0].router, netem)
    except LabError:
        return _start_delay_line(core, sites, round_trip_ms / 2000)
    for site in sites[1:]:
        switch.run_command(site.router, netem)
    return None


def _start_delay_line(core: ProcessIdentity, sites: list[SiteRecord], seconds: float) -> ProcessIdentity:
    program = [sys.executable, "-I", "-S", delay_line.__file__, _DELAY_DEVICE, str(seconds)]
    process = switch.start_detached(switch.in_network(core, program), "the delay between sites could not be set up")
    with switch.killed_on_failure(process):
        switch.configure(
            core,
            [
                f"link set {_DELAY_DEVICE} txqueuelen {_DELAY_QUEUE_PACKETS} up",
                f"route add default dev {_DELAY_DEVICE} table {_DELAY_TABLE}",
                *(f"rule add iif {link_name(site)} table {_DELAY_TABLE}" for site in sites),
            ],
        )
    return process


def set_cut(core: ProcessIdentity, site: SiteRecord, cut: bool) -> None:
    """Cuts or restores a site's uplink. A cut link stays up but drops all packets."""
    link = link_name(site)
    rules = f"""
        chain leaving {{ type filter hook prerouting priority raw; iifname "{link}" drop; }}
        chain arriving {{ type filter hook postrouting priority raw; oifname "{link}" drop; }}
    """
    _replace_table(core, f"cut{site.number}", rules if cut else "")


def set_mtu(core: ProcessIdentity, site: SiteRecord, mtu_bytes: int, silent: bool) -> None:
    """Sets the uplink's MTU. With `silent`, neither end tells senders that a packet was too large."""
    # The ICMP error quotes the packet. Byte 26 is its destination's third octet, which is the site's number.
    for holder, device, site_match in ((core, link_name(site), f"@th,208,8 {site.number}"), (site.router, _UPLINK, "")):
        rules = f"""chain sent {{
            type filter hook output priority raw
            icmp type destination-unreachable icmp code frag-needed {site_match} drop
        }}"""
        if silent:  # before the MTU changes, since a sender caches even one ICMP error for ten minutes
            _replace_table(holder, f"silent{site.number}", rules)
        switch.configure(holder, [f"link set {device} mtu {mtu_bytes}"])
        if not silent:
            _replace_table(holder, f"silent{site.number}", "")


def renumber(site: SiteRecord, last_octet: int) -> None:
    """Gives a home router another public address. The kernel drops the old one's masqueraded connections."""
    prefix = public_prefix(site.number)
    switch.configure(
        site.router,
        [
            f"address del {prefix}.{site.router_byte}/24 dev {_UPLINK}",
            f"address add {prefix}.{last_octet}/24 dev {_UPLINK}",
            f"route replace default via {prefix}.1",
        ],
    )


def _replace_table(holder: ProcessIdentity, name: str, chains: str) -> None:
    new_table = f"table ip {name} {{\n{chains}\n}}" if chains else ""
    _nft(holder, f"add table ip {name}\ndelete table ip {name}\n{new_table}")


def _nft(holder: ProcessIdentity, rules: str) -> None:
    switch.run_command(holder, ["nft", "-f", "-"], rules + "\n")
