"""`./run bench volume`: what volumes cost at a start and in I/O."""
