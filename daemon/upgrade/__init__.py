"""Holds the entry point of `fairway-upgrade-host`, which test clusters also use to start earlier releases."""
