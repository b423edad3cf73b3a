"""Builds a container's OCI specification: mounts, limits, devices, seccomp and user namespaces."""
