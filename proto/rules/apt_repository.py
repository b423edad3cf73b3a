"""Defines the layout of Fairway's apt repository, for the release that writes it and the client that reads it."""

SUITE = "stable"
COMPONENT = "main"
KEY_FILE = "fairway.asc"
