"""Weighs the tasks of services that are balanced by load."""
