"""Maintains the audit log, which records in the cluster's store who did what."""
