"""Implements the commands for volumes."""
