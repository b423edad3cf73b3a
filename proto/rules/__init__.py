"""Defines the rules that clients and daemons must agree on, besides the messages."""
