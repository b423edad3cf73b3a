"""Keeps this host's network, load balancing and DNS up to date."""
