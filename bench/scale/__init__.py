"""The cost of a change for the leader, by the size of the cluster."""
