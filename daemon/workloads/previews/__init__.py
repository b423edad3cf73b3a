"""Confines previews to their own objects, and removes them when they expire."""
