"""Sends each host the part of the cluster state that it needs. See docs/development/distribution.md."""
