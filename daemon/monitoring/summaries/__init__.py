"""Builds paginated lists and the overview, so that a large cluster need not send all its objects."""
