"""Implements operators' commands as plans: each edits a draft and returns its result."""
