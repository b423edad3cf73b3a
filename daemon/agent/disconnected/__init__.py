"""What a host does by itself while it has no leader."""
