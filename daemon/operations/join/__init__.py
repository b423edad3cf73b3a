"""Lets a host join a cluster: implements the client and server of the join port, where hosts present their tokens."""
