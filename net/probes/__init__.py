"""Probes the paths between hosts for loss and MTU, and gathers data for traces."""
