"""Whole clusters in one process, on simulated time: see docs/development/simulation.md."""
