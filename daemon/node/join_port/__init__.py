"""Implements the wire protocol of the TCP port at which new hosts join and other regions are linked."""
