"""Provides what all parts of a process share, such as the event loop with gRPC, the ticker and the umask."""
