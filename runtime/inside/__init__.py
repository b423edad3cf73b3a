"""Inspects the processes, resource usage and files of running containers."""
