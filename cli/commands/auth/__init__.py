"""Implements `fairway auth`."""
