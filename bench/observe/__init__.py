"""Benchmarks monitoring, with one module for each part."""
