"""What every plan reads and writes: tasks, services, leases, budgets, quotas and reasons."""
