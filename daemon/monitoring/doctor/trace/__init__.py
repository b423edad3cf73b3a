"""Follows the path of a packet, for `fairway network trace`."""
