"""What the tasks, disks and volumes of one host use: the one collector, and its samples."""
