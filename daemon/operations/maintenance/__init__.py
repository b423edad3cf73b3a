"""Performs rolling maintenance of hosts: the leader plans it, and each host runs the command, patch or reboot."""
