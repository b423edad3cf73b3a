"""Defines the settings for ingress and mesh: routes, certificate issuers and fault injection."""
