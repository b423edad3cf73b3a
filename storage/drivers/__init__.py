"""Drivers of named volumes; driver.py has their interface."""
