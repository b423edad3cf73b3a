"""Derives events from changes to the store, and archives them on each voter."""
