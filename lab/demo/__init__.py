"""Demonstrates Fairway with a small web shop on three simulated hosts, one of which is killed."""
