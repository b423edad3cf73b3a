"""Manages the web page behind a route: its settings, and the process that serves it on each voter."""
