"""Collects, stores, reads and ships container logs."""
