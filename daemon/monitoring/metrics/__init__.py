"""Collects Prometheus metrics of tasks, hosts and the cluster, and serves them on the metrics port."""
