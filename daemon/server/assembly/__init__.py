"""Assembles a host from the components that features share and what each feature adds to them."""
