"""Metrics for Prometheus: the families of tasks, hosts and the cluster, and the port that serves them."""
