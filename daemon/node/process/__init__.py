"""Manages the daemon's process: systemd, the watchdog, memory and the single-instance lock."""
