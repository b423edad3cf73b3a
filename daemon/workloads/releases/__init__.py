"""Records the releases of apps, judges their outcome, and rolls them back."""
