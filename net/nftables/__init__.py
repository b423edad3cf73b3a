"""Reads, compares and changes an nftables table."""
