"""Runs the tasks of this host, from assignment to removal."""
