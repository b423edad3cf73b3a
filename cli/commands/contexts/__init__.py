"""`fairway context`."""
