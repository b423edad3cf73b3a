"""Runs a whole cluster on one machine, with each host in its own namespaces."""
