"""Backs up volumes, images and the cluster's state to restic repositories, and restores them."""
