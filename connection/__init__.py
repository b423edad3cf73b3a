"""Connects the command line and the web page to a cluster. Nothing here prints or parses arguments."""
