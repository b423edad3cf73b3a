"""Measures what a change costs the leader, by the size of the cluster."""
