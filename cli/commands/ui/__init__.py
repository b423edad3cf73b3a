"""Implements `fairway ui`, which serves Fairway's web page with the CLI's connections and credentials."""
