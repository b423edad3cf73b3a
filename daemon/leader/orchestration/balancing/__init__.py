"""Moves running tasks: for a better balance, and away from hosts in trouble."""
