"""Runs restic, which writes and reads all backups of data."""
