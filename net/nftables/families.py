"""Abstracts over IPv4 and IPv6 in nftables expressions, so that each rule is written once. Pure.

Each set of cluster addresses has an IPv6 copy, its "twin" (`net/nftables/twins.py`), whose name ends in `_ipv6`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from net.addresses import ipv6_block_of, ipv6_of
from net.model import Host, NetworkConfig
from net.netlink.routes import pack_address
from net.nftables import expressions as nft

NFPROTO_IPV4 = 2
NFPROTO_IPV6 = 10
_PREFIX_BYTES = 12


@dataclass(frozen=True)
class Family:
    """Builds the expressions for one address family. Its blocks and pools are CIDRs of that family."""

    number: int
    suffix: str  # appended to the names of its chains and sets
    prefix: bytes  # the cluster's IPv6 prefix; empty for IPv4
    source_offset: int  # in the header, in bytes (RFC 791, RFC 8200)
    address_bytes: int
    original_destination_key: int
    host_pool: str  # contains the addresses of all tasks
    vip_pool: str  # contains the virtual IPs of all services
    block: str  # this host's address block
    loopback: str
    tunnel_address: bytes  # this host's address on the overlay
    trusted: tuple[str, ...]  # outside sources that may reach tasks directly

    @property
    def is_ipv6(self) -> bool:
        return bool(self.prefix)

    def only(self) -> bytes:
        """Matches packets of this family.

        Rules include this match even where it is redundant, because `nft` then shows `ip saddr` instead of raw header
        bytes.
        """
        return nft.meta(nft.META_NFPROTO) + nft.compare(bytes([self.number]))

    def source(self, register: int = nft.FIRST) -> bytes:
        return nft.payload(register, nft.NETWORK, self.source_offset, self.address_bytes)

    def destination(self, register: int = nft.FIRST) -> bytes:
        return nft.payload(register, nft.NETWORK, self.source_offset + self.address_bytes, self.address_bytes)

    def source_in(self, name: str) -> bytes:
        """Matches packets whose source is in the set of this name, or its twin."""
        return self.only() + self.source() + nft.lookup(name + self.suffix)

    def destination_in(self, name: str) -> bytes:
        return self.only() + self.destination() + nft.lookup(name + self.suffix)

    def to_itself(self) -> bytes:
        """Matches packets that a task of this host sends to its own address."""
        return self.only() + self.source() + self.destination(self.after_address) + nft.lookup("hairpins" + self.suffix)

    def to(self, address: str) -> bytes:
        return self.only() + self.destination() + nft.compare(pack_address(address))

    def to_own(self, port: int) -> bytes:
        """Matches TCP to this host's address on the overlay."""
        return self.only() + self.destination() + nft.compare(self.tunnel_address) + nft.to_tcp_port(port)

    def to_pool(self, cidr: str, *, outside: bool = False) -> bytes:
        return self.only() + self.destination() + nft.in_cidr(cidr, outside=outside)

    def from_pool(self, cidr: str, *, outside: bool = False) -> bytes:
        return self.only() + self.source() + nft.in_cidr(cidr, outside=outside)

    def original_source(self) -> bytes:
        """Loads the address that a connection came from before it was masqueraded."""
        return nft.of_original(nft.CT_SOURCE_IPV6 if self.is_ipv6 else nft.CT_SOURCE_IP)

    def original_destination(self) -> bytes:
        """Loads a connection's destination address from before it was redirected."""
        return nft.of_original(self.original_destination_key)

    def redirect(self, port_register: int | None = None) -> bytes:
        """Redirects to the address in the first register."""
        return nft.destination_nat(nft.FIRST, port_register, family=self.number)

    def redirect_by(self, name: str) -> bytes:
        """Looks up the first register in this family's version of a map, and redirects to the result."""
        return nft.lookup(name + self.suffix, nft.FIRST, nft.FIRST) + self.redirect()

    @property
    def after_address(self) -> int:
        """Returns the register that follows an address loaded into the first one."""
        return nft.WORD_0 + self.address_bytes // 4

    def as_tunnel(self) -> bytes:
        """Gives a connection this host's address on the overlay as its source."""
        return nft.source_nat(self.tunnel_address, family=self.number)

    def hashed_source(self, below: int, register: int) -> bytes:
        return self.source(nft.THIRD) + nft.hashed_number(below, nft.THIRD, self.address_bytes, register)


def families(config: NetworkConfig, local: Host) -> tuple[Family, ...]:
    """Returns IPv4, and IPv6 if the cluster has it."""
    ipv4 = Family(
        number=NFPROTO_IPV4,
        suffix="",
        prefix=b"",
        source_offset=12,
        address_bytes=4,
        original_destination_key=nft.CT_DESTINATION_IP,
        host_pool=config.host_pool,
        vip_pool=config.vip_pool,
        block=local.block,
        loopback="127.0.0.0/8",
        tunnel_address=pack_address(local.tunnel_address),
        trusted=tuple(cidr for cidr in config.trusted_cidrs if ":" not in cidr),
    )
    if not config.ipv6_prefix:
        return (ipv4,)
    ipv6 = Family(
        number=NFPROTO_IPV6,
        suffix="_ipv6",
        prefix=pack_address(config.ipv6_prefix.split("/")[0])[:_PREFIX_BYTES],
        source_offset=8,
        address_bytes=16,
        original_destination_key=nft.CT_DESTINATION_IPV6,
        host_pool=ipv6_block_of(config.ipv6_prefix, config.host_pool),
        vip_pool=ipv6_block_of(config.ipv6_prefix, config.vip_pool),
        block=ipv6_block_of(config.ipv6_prefix, local.block),
        loopback="::1/128",
        tunnel_address=pack_address(ipv6_of(config.ipv6_prefix, local.tunnel_address)),
        trusted=tuple(cidr for cidr in config.trusted_cidrs if ":" in cidr),
    )
    return (ipv4, ipv6)


def underlay_families(task_families: Sequence[Family]) -> tuple[Family, Family]:
    """Returns both families, since hosts may have IPv6 even if tasks do not.

    Use them only to match host addresses: both carry the IPv4 pools.
    """
    return task_families[0], replace(
        task_families[0], number=NFPROTO_IPV6, suffix="_ipv6", source_offset=8, address_bytes=16
    )
