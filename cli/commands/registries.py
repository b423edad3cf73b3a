"""Implements `registry login`, `logout`, `set`, `ls` and `rm`."""

from __future__ import annotations

import argparse
import getpass
import sys
from pathlib import Path

from cli.connection import connect
from cli.printing import output
from connection.failure import EXIT_USAGE, CommandFailed
from proto import control_pb2
from spec.registries import check_update

FILE_BYTES_MAX = 256 << 10
LOGIN_SECONDS_MAX = 120.0  # includes the cluster's request to the registry
_CONFLICTING_OPTIONS = (
    ("insecure", "secure"),
    ("ca", "no_ca"),
    ("mirror", "no_mirrors"),
    ("credential_helper", "no_credential_helper"),
    ("allow_internal", "no_allow_internal"),
)


def login(options: argparse.Namespace) -> int:
    operation = f"log in to {options.registry}"
    if not options.user:
        if options.password_stdin or not sys.stdin.isatty():
            raise CommandFailed(operation, "specify the user: --user NAME", EXIT_USAGE)
        options.user = input(f"User at {options.registry}: ").strip()
    password = _read_password(operation, options)
    request = control_pb2.UpdateRegistryRequest(
        registry=options.registry, login=control_pb2.Login(user=options.user, password=password)
    )
    return _update(options, operation, request, f"{options.user} is logged in to {options.registry}")


def _read_password(operation: str, options: argparse.Namespace) -> bytes:
    if options.password_stdin:
        password = sys.stdin.buffer.read(FILE_BYTES_MAX).rstrip(b"\r\n")
    elif sys.stdin.isatty():
        password = getpass.getpass(f"Password of {options.user} at {options.registry}: ").encode(
            errors="surrogateescape"
        )
    else:
        raise CommandFailed(operation, "the password is read from a terminal, or with --password-stdin", EXIT_USAGE)
    if not password:
        raise CommandFailed(operation, "the password is empty", EXIT_USAGE)
    return password


def logout(options: argparse.Namespace) -> int:
    request = control_pb2.UpdateRegistryRequest(registry=options.registry, logout=True)
    return _update(options, f"log out of {options.registry}", request, f"Logged out of {options.registry}")


def update(options: argparse.Namespace) -> int:
    operation = f"set registry {options.registry}"
    for option, opposite in _CONFLICTING_OPTIONS:
        if getattr(options, option) and getattr(options, opposite):
            flags = [f"--{name.replace('_', '-')}" for name in (option, opposite)]
            raise CommandFailed(operation, f"{flags[0]} and {flags[1]} cannot be combined", EXIT_USAGE)
    request = control_pb2.UpdateRegistryRequest(registry=options.registry)
    if options.insecure or options.secure:
        request.insecure = options.insecure
    if options.ca or options.no_ca:
        request.ca_pem = _read_text(operation, options.ca) if options.ca else ""
    if options.mirror or options.no_mirrors:
        request.mirrors.SetInParent()
        request.mirrors.mirrors.extend(options.mirror)
    if options.credential_helper or options.no_credential_helper:
        request.credential_helper = options.credential_helper
    if options.allow_internal or options.no_allow_internal:
        request.allow_internal = options.allow_internal
    return _update(options, operation, request, f"Set registry {options.registry}")


def _read_text(operation: str, path: str) -> str:
    try:
        with Path(path).open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise CommandFailed(operation, f"{path}: {error.strerror or error}") from error
    if len(data) > FILE_BYTES_MAX:
        raise CommandFailed(operation, f"{path} is larger than {FILE_BYTES_MAX} bytes", EXIT_USAGE)
    return data.decode(errors="replace")


def _update(
    options: argparse.Namespace, operation: str, request: control_pb2.UpdateRegistryRequest, message: str
) -> int:
    try:
        check_update(request)
    except ValueError as error:
        raise CommandFailed(operation, str(error)) from error
    reply = connect(options).ask(operation).UpdateRegistry(request, timeout=LOGIN_SECONDS_MAX)
    if request.credential_helper and not reply.registry.credential_helper:
        raise CommandFailed(operation, "the leader's version has no credential helpers: upgrade all hosts first")
    if request.allow_internal and not reply.registry.allow_internal:
        raise CommandFailed(operation, "the leader's version has no --allow-internal: upgrade all hosts first")
    return output.print_result(options, reply.registry, message)


def ls(options: argparse.Namespace) -> int:
    reply = connect(options).read("list registries").ListRegistries(control_pb2.ListRegistriesRequest())
    return output.print_list(
        options,
        reply.registries,
        lambda registry: registry.meta.name,
        ("REGISTRY", "BY", "CA", "USER", "MIRRORS"),
        lambda registry: (
            registry.meta.name,
            ("HTTP" if registry.insecure else "HTTPS") + ", internal" * registry.allow_internal,
            "own" if registry.ca_pem else "-",
            registry.user or registry.credential_helper or "-",
            ", ".join(registry.mirrors) or "-",
        ),
        output.tenant_of,
    )


def remove(options: argparse.Namespace) -> int:
    request = control_pb2.RemoveRegistryRequest(registry=options.registry)
    reply = connect(options).ask(f"remove registry {options.registry}").RemoveRegistry(request)
    return output.print_result(options, reply, f"Removed registry {options.registry}")
