"""Checks passwords in a separate process, for hash schemes that Envoy's own filter does not support."""
