"""Manages the volumes on a host: their primaries, copies and leases."""
