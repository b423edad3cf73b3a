"""Removes what a host no longer needs, when it is old or a file system fills up."""
