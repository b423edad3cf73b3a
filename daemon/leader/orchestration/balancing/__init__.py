"""Moves running tasks, to balance the hosts and to relieve hosts under pressure."""
