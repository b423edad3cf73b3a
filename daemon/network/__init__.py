"""Connects the cluster to the outside: ingress, addresses, policies, sites and regions."""
