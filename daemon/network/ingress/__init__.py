"""Implements ingress and mesh: keeps this host's proxy up to date, and issues its certificates."""
