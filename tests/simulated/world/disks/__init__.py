"""The disks of a simulated host: pools, volume drivers, mounts and the fence."""
