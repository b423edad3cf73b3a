"""Backups of volumes, images and the state to restic repositories, and restores from them."""
