"""Reads and writes backups, packages and archives, for clients and daemons."""
