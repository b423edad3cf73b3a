"""Contains the drivers of named volumes. Their interface is in driver.py."""
