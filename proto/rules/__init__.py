"""What clients and daemons must agree on, beside the messages."""
