"""Holds the logic that all planners share: tasks, services, leases, disruption budgets, quotas and pending reasons.

A planner is a function that reads the cluster's state and decides on changes to it, which the leader then commits.
"""
