"""Implements the name server of each host."""
