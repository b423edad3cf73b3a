"""Defines the rules that clients and daemons must agree on, beyond the protobuf messages."""
