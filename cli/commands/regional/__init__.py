"""Commands with `--regions`."""
