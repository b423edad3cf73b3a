"""Defines the default ports between hosts."""

API = 7443  # TCP
RAFT = 7444  # TCP
JOIN = 7445  # TCP
PROBE = 7447  # UDP: probes of paths, and heartbeats
VXLAN = 4789  # UDP; RFC 7348
WIREGUARD = 51871  # UDP, for even key epochs; odd ones use the next port
