"""Chooses a host for each pending task, or explains why none fits."""
