"""Logging in with OpenID Connect, for people and for pipelines."""
