"""Volumes of Container Storage Interface drivers."""
