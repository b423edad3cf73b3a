"""Assigns the cluster's floating addresses and updates its DNS names, through hooks that the leader runs."""
