"""Implements `fairway context`."""
