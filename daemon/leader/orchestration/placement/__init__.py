"""Which host a pending task gets, or why none."""
