"""What a process sees in a container of Docker and in one of Fairway, made from the same Compose file."""
