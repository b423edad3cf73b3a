"""Lists, restores and empties the trash, and renames volumes."""
