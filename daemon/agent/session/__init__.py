"""A host's session with the leader."""
