"""Runs one host's tasks, images, network and session with the leader."""
