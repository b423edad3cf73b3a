"""How many TCP sockets a task has: proc_pid_net(5) sockstat, whose counts are of the process's network namespace."""

from __future__ import annotations

from pathlib import Path

PROC = Path("/proc")


def connections_of(process_id: int) -> int | None:
    """TCP sockets in use in the process's network namespace, listening ones and its own connections too; None: gone."""
    count = 0
    for name, prefix in (("sockstat", "TCP:"), ("sockstat6", "TCP6:")):
        try:
            lines = (PROC / str(process_id) / "net" / name).read_text().splitlines()
        except FileNotFoundError:
            if name == "sockstat6" and count:
                break  # a kernel without IPv6
            return None
        except OSError:
            return None
        for line in lines:
            if line.startswith(prefix):
                count += int(line.split()[2])
    return count
