"""The HTTP proxy of a host: plans the configuration of Envoy, runs it, and reads its statistics."""
