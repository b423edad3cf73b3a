"""Backups, packages and archives, as clients and daemons read and write them."""
