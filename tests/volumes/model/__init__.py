"""Random sequences of commands and faults on real volumes, checked against what the user expects."""
