"""Keeps a host working while it has no leader."""
