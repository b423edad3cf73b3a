"""Connects the hosts of a stretched cluster: tracks their paths, and manages the site tunnel and its relay."""
