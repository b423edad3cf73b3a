"""Replaces the cluster's CA, and the key that encrypts its secrets, while the cluster runs."""
