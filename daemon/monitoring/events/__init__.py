"""Metrics, their history, events and alerts."""
