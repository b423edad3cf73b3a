"""Corrects stored times after the leader's clock has gone back."""
