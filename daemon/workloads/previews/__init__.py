"""Confines previews (temporary apps) to their own objects, and removes them when they expire."""
