"""Defines the settings of volumes and mounts."""
