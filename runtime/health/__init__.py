"""Runs health checks and probes."""
