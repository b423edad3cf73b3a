"""Implements the commands, with one module per family. A module is imported only when its command runs."""
