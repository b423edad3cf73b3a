"""Upgrades of Fairway itself. `main.py` is the program that upgrades one host."""
