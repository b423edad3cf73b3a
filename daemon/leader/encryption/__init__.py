"""Switches the encryption between hosts without losing packets."""
