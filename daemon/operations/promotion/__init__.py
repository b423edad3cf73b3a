"""Makes a worker a host that may vote.

The role in the store is the only authority, and only an admin's call changes it (plan.py). All else follows from it
and can be repeated: the host fetches the cluster key (agent.py) and restarts its components with Raft
(daemon/server/local/role_change.py), and the leader treats it like any voter that has just joined.
"""
