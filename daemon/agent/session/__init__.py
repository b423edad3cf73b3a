"""Maintains a host's session with the leader."""
