"""Holds the floating addresses that the leader has assigned to this host."""
