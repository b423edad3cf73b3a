"""Lists network policies, and evaluates them for a single connection."""
