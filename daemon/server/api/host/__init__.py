"""Implements the methods of the Host service, which hosts call on each other."""
