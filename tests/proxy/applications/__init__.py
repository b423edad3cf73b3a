"""Clients and servers for test_applications.py."""
