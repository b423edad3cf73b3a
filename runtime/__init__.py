"""Runs containers through containerd, and manages their images, logs, processes and health."""
