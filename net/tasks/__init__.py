"""Manages a task's side of the network: its interface, its namespace and its sockets."""
