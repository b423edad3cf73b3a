"""Collects what a host knows about itself and its cluster."""
