"""What all parts of a process share: the event loop with gRPC, the beat of loops, the umask."""
