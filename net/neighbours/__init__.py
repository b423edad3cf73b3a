"""Inspects the ports, routes and packet filters of other programs on this host."""
