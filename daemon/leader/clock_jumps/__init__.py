"""Starts running timers again after the leader's clock has jumped."""
