"""Implements the `fairway` command."""
