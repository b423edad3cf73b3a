"""Benchmarks of monitoring: one module for each part."""
