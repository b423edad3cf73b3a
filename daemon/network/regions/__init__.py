"""Pairs this cluster with others, exchanges reports between their leaders, and calls their API."""
