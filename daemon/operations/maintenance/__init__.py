"""Performs rolling maintenance of hosts: the leader plans it, and hosts run its programs."""
