"""Records the resource usage of services, hosts, routes and volumes on each host, and gathers it on request."""
