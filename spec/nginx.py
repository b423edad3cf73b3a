"""Recognises nginx, which takes each address of a name for a server of its own (net/dns/lookups.py). Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

from proto.objects_pb2 import ContainerSpec

_PROGRAM = re.compile(r"(^|[\s/])(nginx|nginx-debug|openresty)(\s|$)")
_IMAGE = re.compile(r"(^|/)nginx(-unprivileged)?([:@][^/]*)?$")


def starts_nginx(command: Iterable[str], environment: Iterable[str] = ()) -> bool:
    """Judges by a command, and by the variable that images inherit from the official one."""
    return any(map(_PROGRAM.search, command)) or any(each.startswith("NGINX_VERSION=") for each in environment)


def names_nginx(spec: ContainerSpec) -> bool:
    """Judges by a service alone, since the records of images from earlier versions do not tell."""
    return bool(_IMAGE.search(spec.image)) or starts_nginx([*spec.entrypoint.values, *spec.command.values])
