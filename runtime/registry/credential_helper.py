"""Asks a credential helper for the user and password of a registry.

Protocol: https://github.com/docker/docker-credential-helpers. `PROGRAM get` reads the registry's name and prints JSON.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
from pathlib import Path

import trio

from runtime.errors import AccessDenied
from runtime.images.names import DEFAULT_REGISTRY

RUN_S_MAX = 30.0
OUTPUT_BYTES_MAX = 64 << 10
_DOCKER_HUB = "https://index.docker.io/v1/"  # the name under which helpers keep its login


async def login_from(program: str, registry: str) -> tuple[str, str]:
    """(user, password). Raises AccessDenied, without anything that the program printed: that may be a secret."""
    server = _DOCKER_HUB if registry == DEFAULT_REGISTRY else registry
    try:
        with trio.fail_after(RUN_S_MAX):
            return _login_in(await _output_of(program, server))
    except trio.TooSlowError:
        problem = f"did not finish within {RUN_S_MAX:g} s"
    except OSError as error:
        problem = f"cannot be run ({error.strerror})"
    except ValueError as error:
        problem = str(error)
    raise AccessDenied(
        f"the credential helper of registry {registry} {problem}: "
        f"check on every voter that `echo {server} | {program} get` works for root"
    )


async def _output_of(program: str, server: str) -> bytes:
    """Raises OSError, ValueError."""
    process = await trio.lowlevel.open_process(
        [program, "get"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env={**os.environ, "HOME": str(Path.home())},  # helpers keep their settings there, and systemd sets none
        cwd="/",
        start_new_session=True,
    )
    assert process.stdio is not None
    output = b""
    try:
        async with process.stdio as pipes:
            with contextlib.suppress(trio.BrokenResourceError):  # it need not read
                await pipes.send_all(server.encode())
            await pipes.send_eof()
            async for chunk in pipes:
                output += chunk
                if len(output) > OUTPUT_BYTES_MAX:
                    raise ValueError(f"printed more than {OUTPUT_BYTES_MAX} bytes")
        status = await process.wait()
    except BaseException:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        with trio.move_on_after(RUN_S_MAX, shield=True):
            await process.wait()
        raise
    if status:
        raise ValueError(f"ended with exit status {status}")
    return output


def _login_in(output: bytes) -> tuple[str, str]:
    with contextlib.suppress(ValueError, RecursionError):
        match json.loads(output):
            case {"Username": str(user), "Secret": str(password)} if user and password:
                f"{user}{password}".encode()  # JSON can hold text that UTF-8 cannot
                return user, password
    raise ValueError('printed no JSON with "Username" and "Secret"')
