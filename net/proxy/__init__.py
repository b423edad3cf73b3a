"""Plans the configuration of a host's Envoy proxy, runs it, and reads its statistics."""
