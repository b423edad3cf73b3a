"""What root on a host asks of its own daemon."""
