"""Implements the commands for tenants and their quotas."""
