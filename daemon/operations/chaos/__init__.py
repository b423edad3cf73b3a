"""Runs chaos experiments, which inject timed faults into the tasks of one service."""
