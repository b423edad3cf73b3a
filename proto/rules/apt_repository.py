"""The layout of Fairway's apt repository, for the release that writes it and the client that installs from it."""

SUITE = "stable"
COMPONENT = "main"
KEY_FILE = "fairway.asc"
