"""Keeps on this host the images that its tasks need."""
