"""Decides what mounts of a project's local files become on a cluster, and uploads the files."""
