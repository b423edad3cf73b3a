"""Implements operators' commands as plans: each edits a `Draft` (a pending transaction) and returns its result."""
