"""Measures the load of tasks, for autoscaling, canaries and load balancing."""
