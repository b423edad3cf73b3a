"""Chaos experiments: timed faults for the tasks of one service."""
