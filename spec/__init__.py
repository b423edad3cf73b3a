"""Defines the fields that users can write, each with its path, type, validation, description and effect."""
