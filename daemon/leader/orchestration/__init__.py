"""Decides what runs where: pure planners that read the store, and the loop that commits their changes."""

import os

# Several modules of this package load NumPy, which would start a thread for each core that the scheduler never uses.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
