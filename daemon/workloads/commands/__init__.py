"""Operators' commands as plans: each gives its answer and a transaction."""
