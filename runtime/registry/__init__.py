"""Pulls images from registries and mirrors through the OCI distribution API."""
