"""Holds what runs only on the leader, including the state that it derives from the store for the other hosts."""
