"""Runs processes and terminals in running containers."""
