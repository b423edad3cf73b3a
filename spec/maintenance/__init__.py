"""Maintenance runs and their schedules."""
