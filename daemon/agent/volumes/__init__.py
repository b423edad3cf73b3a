"""Manages the volumes on a host: those that it writes, its copies of other hosts' volumes, and its leases."""
