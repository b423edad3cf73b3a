"""Reports on the cluster: events, metrics, history, diagnosis, alerts and webhooks."""
