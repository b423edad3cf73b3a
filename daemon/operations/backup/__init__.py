"""Backs up and restores the cluster's state and the data of volumes."""
