"""Fetches and stores the keys of routes with `auth.jwt.url`."""
