"""Defines the default ports between hosts."""

API = 7443  # TCP
RAFT = 7444  # TCP
JOIN = 7445  # TCP
PROBE = 7447  # UDP: reachability probes and heartbeats
VXLAN = 4789  # UDP; RFC 7348
WIREGUARD = 51871  # UDP, each key rotation switches between this port and the next one
