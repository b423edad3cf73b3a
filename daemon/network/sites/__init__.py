"""Connects the hosts of a cluster with several sites, through a WireGuard tunnel and a relay host."""
