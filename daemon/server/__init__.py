"""Puts the daemon together, and serves its APIs."""
