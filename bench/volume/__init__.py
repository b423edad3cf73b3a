"""Measures what volumes cost at a task's start and in I/O: `./run bench volume`."""
