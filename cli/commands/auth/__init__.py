"""`fairway auth`."""
