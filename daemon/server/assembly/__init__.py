"""Puts a host together: the parts that features share, and what each feature adds to them."""
