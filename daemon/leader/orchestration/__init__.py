"""What should run where: pure plans from the store, and the loop that commits them."""

import os

# Several modules of this package load NumPy, which would start a thread for each core that the scheduler never uses.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
