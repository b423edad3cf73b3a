"""The life of a service: replicas, rollouts, jobs, scaling and removal."""
