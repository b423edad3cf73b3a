"""Declares every command with its help, arguments and examples."""
