"""Gives containers devices through the Container Device Interface (CDI)."""
