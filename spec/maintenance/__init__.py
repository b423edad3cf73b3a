"""Defines maintenance runs and their schedules."""
