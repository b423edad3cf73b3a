"""Manages the identity of this host and its cluster: keys, certificates, tokens, names and addresses."""
