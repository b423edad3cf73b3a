"""Stores, verifies and unpacks this host's images."""
