"""Collects the resource usage of one host's tasks, disks and volumes."""
