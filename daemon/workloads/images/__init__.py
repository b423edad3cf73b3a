"""Manages the cluster's images: registry settings, pulls on the leader, distribution and removal."""
