"""Decides which hosts are up."""
