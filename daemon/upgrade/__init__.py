"""Holds the entry point of `fairway-upgrade-host`, by which labs also start earlier releases."""
