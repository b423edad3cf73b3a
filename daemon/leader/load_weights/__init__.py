"""Sets the load-balancing weights of the tasks of services that are balanced by load."""
