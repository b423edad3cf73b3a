"""Implements the methods of the control API, which operators call."""
