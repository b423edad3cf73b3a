"""Manages the life cycle of services: replicas, rollouts, jobs, scaling and removal."""
