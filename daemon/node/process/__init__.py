"""The daemon as a process: systemd, its watchdog, its memory, and one daemon a host."""
