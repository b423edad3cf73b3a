"""Implements `fairway ui`, which gives the web gateway the CLI's connections and credentials."""
