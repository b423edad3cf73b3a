"""Tests of backups with the real restic."""
