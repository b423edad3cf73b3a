"""Hears of packets that policies denied, or would have, at the rate that the rules let through."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from net.firewall.policy_chains import LOG_GROUP
from net.netlink.packet_log import PacketLog
from proto.host_pb2 import ReadPolicyCountsReply

DENIALS_MAX = 200


@dataclass(frozen=True, slots=True)
class Denial:
    """The first packet of a connection."""

    policy_ids: tuple[str, ...]
    unix_ms: int
    source: str
    target: str
    protocol: str
    port: int  # 0: the protocol has none


class PolicyLog:
    """Keeps the last denials."""

    def __init__(self) -> None:
        self.denials: deque[Denial] = deque(maxlen=DENIALS_MAX)

    async def run(self) -> None:
        """Listens until cancelled; raises KernelError where the kernel cannot tell, or somebody else listens."""
        with PacketLog(LOG_GROUP) as packets:
            while True:
                await packets.wait()
                unix_ms = time.time_ns() // 1_000_000
                for each in packets.read():
                    owner, *ids = each.prefix.split(" ")
                    if owner == "fairway" and ids:
                        self.denials.append(Denial(tuple(ids), unix_ms, *each[1:]))


def counts_reply(counts: Mapping[str, tuple[int, int]], denials: Iterable[Denial]) -> ReadPolicyCountsReply:
    """For other hosts."""
    reply = ReadPolicyCountsReply()
    for policy_id, (packets, octets) in sorted(counts.items()):
        reply.counts.add(policy_id=policy_id, packets=packets, bytes=octets)
    for denial in denials:
        for policy_id in denial.policy_ids:
            reply.denials.add(
                policy_id=policy_id,
                unix_ms=denial.unix_ms,
                source=denial.source,
                target=denial.target,
                protocol=denial.protocol,
                port=denial.port,
            )
    return reply
