"""Logins and pipelines that prove who they are with OpenID Connect."""
