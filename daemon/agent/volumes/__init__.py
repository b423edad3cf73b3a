"""Volumes with a claim: their primaries and copies on a host, and the leases on the leader."""
