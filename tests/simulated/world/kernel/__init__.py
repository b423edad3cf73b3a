"""The kernel and operating system of a simulated host."""
