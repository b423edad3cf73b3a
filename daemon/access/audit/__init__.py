"""The audit log: who did what, as records in the store."""
