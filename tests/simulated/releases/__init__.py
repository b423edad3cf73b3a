"""Releases, builds, previews and variables in a simulated cluster."""
