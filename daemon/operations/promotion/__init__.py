"""Makes a worker a host that may vote.

Only the role in the store counts, and only an admin's call changes it (plan.py). All other steps follow from that role
and can be repeated: the host fetches the cluster key (agent.py) and restarts its components with Raft
(daemon/server/local/role_change.py), and the leader treats it like any voter that has just joined.
"""
