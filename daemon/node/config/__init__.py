"""Defines, reads and validates fairwayd.toml, and derives each component's settings from it."""
