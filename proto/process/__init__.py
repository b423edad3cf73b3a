"""Provides process-wide utilities, such as the event loop with gRPC, clocks, timers and the umask."""
