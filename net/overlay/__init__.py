"""Implements the network between hosts: VXLAN, WireGuard, addresses and IP forwarding."""
