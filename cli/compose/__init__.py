"""Reads Compose files into an `AppSpec`. The entry point is `project.load`."""
