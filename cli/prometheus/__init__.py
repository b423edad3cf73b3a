"""Files for Prometheus and Grafana, which `fairway metrics --print` hands out."""
