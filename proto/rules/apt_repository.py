"""Defines the layout of Fairway's apt repository, which the release scripts write and the client reads."""

SUITE = "stable"
COMPONENT = "main"
KEY_FILE = "fairway.asc"
