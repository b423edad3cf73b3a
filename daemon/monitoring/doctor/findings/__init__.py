"""Turns observations into the findings of `fairway doctor`, with one module for each topic."""
