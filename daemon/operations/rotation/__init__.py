"""Replaces the cluster's CA and key while it runs."""
