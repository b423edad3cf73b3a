"""Finds and deletes stale conntrack entries."""
