"""Sends alerts, events, audit records and heartbeats to receivers outside the cluster."""
