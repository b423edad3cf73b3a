"""The fake containerd of a simulated host, below the real `Runtime`, `Containers` and `ImageStore`."""
