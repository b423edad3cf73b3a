"""Holds the logic that all planners share: tasks, services, leases, budgets, quotas and pending reasons."""
