"""Provides what all plans read and write: tasks, services, leases, budgets, quotas and pending reasons."""
