"""Folders of a project that become volumes, through deploys from several machines."""
