"""Promotes a worker to a Raft voter.

The role in the store is the source of truth, and only an admin's call changes it (plan.py). All other steps follow from
that role and are idempotent: the host fetches the cluster key (agent.py) and restarts its components with Raft
(daemon/server/local/role_change.py), and the leader treats it like any voter that has just joined.
"""
