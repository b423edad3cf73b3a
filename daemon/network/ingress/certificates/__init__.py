"""Issues and renews the TLS certificates of routes."""
