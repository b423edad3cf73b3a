"""Decides what is wrong with each object, and which problem causes which."""
