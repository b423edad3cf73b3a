"""How the CLI gets its certificate and keeps it valid."""
