"""Implements the commands that take `--regions`. Regions are independent clusters that are linked."""
