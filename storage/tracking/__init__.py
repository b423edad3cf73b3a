"""Replicates a volume's disk image while it is in use, by tracking changed blocks instead of using copy-on-write.

These modules run as separate programs, so they import only what loads quickly.
docs/development/volumes.md explains the design.
"""
