"""Decides what runs where: pure planners that read the store, and the loop that commits their changes."""

import os

# Several modules of this package load NumPy, which would start a thread for each core that the scheduler never uses.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
# NumPy would set these as it loads. By then the daemon has threads, and one that reads the environment could crash.
os.environ.setdefault("OPENBLAS_MAIN_FREE", "1")
os.environ.setdefault("GOTOBLAS_MAIN_FREE", "1")
