"""Converts Docker workloads into Fairway apps, each with a Compose file and a migration plan."""
