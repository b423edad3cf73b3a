"""Finds and reaches a daemon. The calls themselves are made in cli/connection.py."""
