"""Lists, restores and empties the trash, which retains removed volume data for a while. Also renames volumes."""
