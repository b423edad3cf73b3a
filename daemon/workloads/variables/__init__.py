"""Keeps the values of `environment` encrypted in the store."""
