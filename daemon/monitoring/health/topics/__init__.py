"""Defines each problem once, with one module for each topic. `doctor`, `why` and alerts all use these definitions."""
