"""Upgrades Fairway itself. `daemon/upgrade/main.py` is the program that upgrades one host."""
