"""Follows the path of a packet, for `fairway net trace`."""
