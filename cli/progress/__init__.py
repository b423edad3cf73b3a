"""Waits for cluster operations and shows their progress."""
