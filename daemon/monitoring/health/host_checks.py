"""Declares, for each of `doctor`'s checks of a host, which alert its findings raise, or why they raise none."""

from __future__ import annotations

from spec import alerts as names

# The host runs these checks with each sample of its usage, and reports the findings to the leader.
ALERT_BY_CHECK = {
    "disk": names.DISK_FILLING,
    "inodes": names.DISK_FILLING,
    "certificate": names.CERTIFICATE_EXPIRING,
    "backup": names.BACKUP_OVERDUE,
    **dict.fromkeys(("DNS", "upstream DNS"), names.DNS_FAILING),
    **dict.fromkeys(("file descriptors", "conntrack table", "network"), names.HOST_UNHEALTHY),
    **dict.fromkeys(("consensus", "leader", "loops"), names.HOST_UNHEALTHY),
}

# The checks whose findings the host does not report, each with the reason.
WHY_NOT_REPORTED = {
    **dict.fromkeys(("containerd", "kernel features", "memory", "clock"), "the stored node raises host-unhealthy"),
    "paths": "the stored node raises path-failing",
    **dict.fromkeys(("forwarding", "data plane"), "fairwayd repairs it, or else the check of the network fails"),
    "address": "checking it sends ARP requests; a host that cannot be reached raises host-down or path-failing",
    "packet filters": "checking it reads all firewall rules; rules that block the hosts' probes raise path-failing",
    "published ports": "the program that holds the port may be wanted, and the other hosts serve the port",
    **dict.fromkeys(("ports", "address pools", "saved firewall", "other programs"), "it is advice on the host's setup"),
}
