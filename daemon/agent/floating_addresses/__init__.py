"""Configures the floating IP addresses that the leader has assigned to this host."""
