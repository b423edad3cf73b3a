"""Holds all folders of the source tree when it is installed from a wheel (see setup.py)."""
