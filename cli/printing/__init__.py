"""Formats the output of commands as tables, text and JSON."""
