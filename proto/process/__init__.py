"""What all parts of a process share: the event loop with gRPC, the ticker of loops, the umask."""
