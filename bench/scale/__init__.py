"""Measures the leader's CPU time for changes such as a deploy or a join, in clusters of different sizes."""
