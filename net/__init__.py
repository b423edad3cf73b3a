"""Implements addressing, the overlay, load balancing, isolation and DNS on each host."""
