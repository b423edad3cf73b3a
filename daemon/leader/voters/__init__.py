"""Decides which hosts vote in Raft, and which one leads."""
