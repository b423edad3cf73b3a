"""Recognises nginx, which treats each address of a name as a separate server (net/dns/lookups.py)."""

from __future__ import annotations

import re
from collections.abc import Iterable

from proto.objects_pb2 import ContainerSpec

_PROGRAM = re.compile(r"(^|[\s/])(nginx|nginx-debug|openresty)(\s|$)")
_IMAGE = re.compile(r"(^|/)nginx(-unprivileged)?([:@][^/]*)?$")


def starts_nginx(command: Iterable[str], environment: Iterable[str] = ()) -> bool:
    """Detects nginx from the command, or from the variable that images inherit from the official one."""
    return any(map(_PROGRAM.search, command)) or any(entry.startswith("NGINX_VERSION=") for entry in environment)


def names_nginx(spec: ContainerSpec) -> bool:
    """Detects nginx from the spec alone, because earlier versions did not store whether an image runs nginx."""
    return bool(_IMAGE.search(spec.image)) or starts_nginx([*spec.entrypoint.values, *spec.command.values])
