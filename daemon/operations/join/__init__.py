"""Lets a host enter a cluster: implements both ends of the join port."""
