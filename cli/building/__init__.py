"""Builds a Compose project's images with a local builder and loads them into the cluster."""
