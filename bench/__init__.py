"""Benchmarks Fairway against named peers, and prints the ratios."""
