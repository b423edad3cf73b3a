"""What hosts and a Prometheus configuration must agree on."""

METRICS_NAME = "metrics.fairway"  # in the certificate of every host: Prometheus expects one name of all its targets
METRICS_PATH = "/metrics"
HOSTS_PATH = "/discovery/hosts"
SERVICES_PATH = "/discovery/services"
CLUSTER_LABEL = "fairway_cluster"
# The families that only the leader serves.
CLUSTER_WIDE = "fairway_(cluster_.+|service_tasks_.+|alerts_.+)"
