"""Removes hosts that have been down for longer than their join token allows."""
