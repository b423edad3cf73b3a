"""Logs in users and CI pipelines with OpenID Connect."""
