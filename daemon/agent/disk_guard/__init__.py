"""Keeps tasks from filling a host's disks: measures what they write, and stops those that take too much."""
