"""Holds the Prometheus and Grafana files that `fairway metrics --print` prints."""
