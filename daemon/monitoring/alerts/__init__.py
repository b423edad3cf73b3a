"""Alerts: which problems have lasted long enough to tell somebody, and silences."""
