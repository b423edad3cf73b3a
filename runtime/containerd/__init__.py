"""Wraps containerd's API: containers, events, FIFOs and runtimes."""
