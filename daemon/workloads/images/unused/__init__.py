"""Removes images that nothing has used for a long time."""
