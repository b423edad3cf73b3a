"""Paths between the hosts of a stretched cluster: who is where, the tunnel between sites, and its relay."""
