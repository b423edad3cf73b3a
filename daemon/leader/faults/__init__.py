"""Records the objects on which a planner fails with an error."""
