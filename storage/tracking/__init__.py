"""Copies an image that is in use without copy-on-write, by tracking which of its blocks change.

These modules run as separate programs, so they import only what loads quickly.
docs/development/volumes.md explains the design.
"""
