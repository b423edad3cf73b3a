"""Merges what hosts report into the store."""
