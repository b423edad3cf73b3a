"""Handles the API calls that operators and other hosts make to a daemon."""
