"""Authenticates people and CI pipelines with OpenID Connect."""
