"""Implements the commands that take `--regions`."""
