"""Asks a credential helper for the user and password of a registry.

Protocol: https://github.com/docker/docker-credential-helpers. `PROGRAM get` reads the registry's name and prints JSON.
"""

from __future__ import annotations

import contextlib
import json

import trio

from proto.process.program_output import output_of
from runtime.errors import AccessDenied
from runtime.images.names import DEFAULT_REGISTRY

RUN_S_MAX = 30.0
OUTPUT_BYTES_MAX = 64 << 10
_DOCKER_HUB = "https://index.docker.io/v1/"  # the name under which helpers store Docker Hub's login


async def login_from(program: str, registry: str) -> tuple[str, str]:
    """Returns (user, password). Raises AccessDenied without the program's output, which may be secret."""
    server = _DOCKER_HUB if registry == DEFAULT_REGISTRY else registry
    try:
        with trio.fail_after(RUN_S_MAX):
            return _login_in(await output_of([program, "get"], server.encode(), OUTPUT_BYTES_MAX))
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


def _login_in(output: bytes) -> tuple[str, str]:
    with contextlib.suppress(ValueError, RecursionError):
        match json.loads(output):
            case {"Username": str(user), "Secret": str(password)} if user and password:
                f"{user}{password}".encode()  # JSON can hold text that UTF-8 cannot
                return user, password
    raise ValueError('printed no JSON with "Username" and "Secret"')
