"""Deletes audit records that are too old or too many."""
