"""Obtains and renews the client's certificate."""
