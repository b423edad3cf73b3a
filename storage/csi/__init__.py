"""Provides volumes through Container Storage Interface (CSI) drivers."""
