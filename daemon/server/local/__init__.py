"""Serves the requests that root on a host sends to its own daemon."""
