"""Records the releases (numbered versions) of apps, evaluates their outcome, and rolls them back."""
