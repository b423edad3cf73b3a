"""Pairing with other clusters, the exchange of reports between leaders, and calls to their API."""
