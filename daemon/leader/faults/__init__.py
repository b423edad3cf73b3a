"""Stores the objects that a planner cannot handle."""
