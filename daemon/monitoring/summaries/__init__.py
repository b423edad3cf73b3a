"""Lists in pages and the overview: what a large cluster tells without sending all its objects."""
