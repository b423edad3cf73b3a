"""Raises alerts for problems that have lasted long enough, and manages silences."""
