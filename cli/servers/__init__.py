"""Examines the servers of `init` and `host add`: their systems, their ports, and where clients reach them."""
