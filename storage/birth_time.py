"""Re-exports `birth_time_ns`."""

from proto.process.birth_time import birth_time_ns

__all__ = ["birth_time_ns"]
