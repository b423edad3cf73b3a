"""Rolling maintenance of hosts: the plans of the leader, and the programs that hosts run for it."""
