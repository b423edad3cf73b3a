"""Manages volumes and the mounts of tasks."""
