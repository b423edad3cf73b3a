"""Validates and plans the deploy of an app."""
