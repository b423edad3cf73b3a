"""Implements `context dial-stdio`, the remote end of an ssh context."""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import socket
import subprocess
import threading

from connection.failure import EXIT_FAILED, EXIT_OK, EXIT_UNREACHABLE, CommandFailed
from connection.system import unix_socket
from connection.transport.addresses import SOCKET_DEFAULT, why_unreachable
from connection.transport.ssh import CHUNK_BYTES, GREETING, REMOTE_COMMAND


def run(options: argparse.Namespace) -> int:
    """Copies between standard input and output and the daemon's socket until either side ends."""
    path = options.socket or os.environ.get("FAIRWAY_SOCKET") or SOCKET_DEFAULT
    with unix_socket() as daemon:
        try:
            daemon.connect(path)
        except OSError as error:
            if isinstance(error, PermissionError) and os.geteuid() != 0:
                return _with_sudo(path)
            raise CommandFailed("", why_unreachable(path, error), EXIT_UNREACHABLE) from error
        threading.Thread(target=_send_input, args=(daemon,), daemon=True).start()
        with contextlib.suppress(ConnectionError), open(1, "wb", closefd=False) as output:
            data = GREETING
            while data:
                output.write(data)
                output.flush()
                data = daemon.recv(CHUNK_BYTES)
    return EXIT_OK


def _send_input(daemon: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := os.read(0, CHUNK_BYTES):
            daemon.sendall(data)
    with contextlib.suppress(OSError):
        daemon.shutdown(socket.SHUT_RDWR)


def _with_sudo(path: str) -> int:
    program = shutil.which(REMOTE_COMMAND[0]) or REMOTE_COMMAND[0]
    sudo = shutil.which("sudo")
    command = [program, *REMOTE_COMMAND[1:], *(("--socket", path) if path != SOCKET_DEFAULT else ())]
    import pwd  # not available on Windows

    user = pwd.getpwuid(os.geteuid()).pw_name
    if sudo is None:
        raise CommandFailed("", f"{user} may not use {path}, and sudo is not installed; log in as root")
    status = subprocess.run([sudo, "-n", "--", *command], check=False).returncode
    if status == EXIT_FAILED:  # sudo itself failed; the command uses other exit codes
        raise CommandFailed(
            "",
            f"{user} may not use {path}; log in as root, or add this line to sudoers, which amounts to root access: "
            f"{user} ALL=(root) NOPASSWD: {' '.join(command)}",
        )
    return status
