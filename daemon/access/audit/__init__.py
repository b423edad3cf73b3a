"""Keeps the audit log: records in the store of who did what."""
