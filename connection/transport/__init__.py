"""Finds and reaches a daemon. The calls themselves are made in connection/cluster.py."""
