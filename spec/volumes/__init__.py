"""What users write about volumes and mounts."""
