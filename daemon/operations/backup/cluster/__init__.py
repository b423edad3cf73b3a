"""Backs up the cluster's state, and restores or recovers it after a disaster."""
