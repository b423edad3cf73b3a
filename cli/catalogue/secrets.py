"""Declares the commands for secrets and configs."""

from __future__ import annotations

from cli.catalogue.command import ALL_TENANTS, DETACH, OUTPUT, QUIET, TIMEOUT, Command, Option, flag, option, repeatable


def _name(kind: str) -> Option:
    return option("name", metavar=kind.upper(), help="name, or TENANT/NAME outside the default tenant")


_FILE = option("file", metavar="FILE", help="file with the content (up to 500 KiB), or - for standard input")


def _create(kind: str, help: str, examples: tuple[str, ...]) -> Command:
    labels = repeatable("-l", "--label", metavar="NAME=VALUE", help=f"set a label on the {kind}; may be repeated")
    options = (_name(kind), _FILE, labels, OUTPUT)
    return Command(f"{kind} create", "cli.commands.files:create", help, examples, options)


def _ls(kind: str, help: str) -> Command:
    return Command(f"{kind} ls", "cli.commands.files:ls", help, (f"fairway {kind} ls",), (ALL_TENANTS, QUIET, OUTPUT))


def _inspect(kind: str, help: str, name: str) -> Command:
    example = f"fairway {kind} show {name}"
    return Command(f"{kind} show", "cli.commands.files:inspect", help, (example,), (_name(kind), OUTPUT))


def _remove(kind: str, name: str) -> Command:
    names = option("names", metavar=kind.upper(), nargs="+", help="name, or TENANT/NAME outside the default tenant")
    return Command(
        f"{kind} rm",
        "cli.commands.files:remove",
        f"Remove {kind}s. Fails if a service uses one.",
        (f"fairway {kind} rm {name}",),
        (names, OUTPUT),
    )


FILES: tuple[Command, ...] = (
    _create(
        "secret",
        "Create a secret. Compose files refer to it with 'external: true'.",
        ("fairway secret create db-password ./password.txt", "pwgen 30 1 | fairway secret create db-password -"),
    ),
    Command(
        "secret rotate",
        "cli.commands.files:rotate_secret",
        "Change the value of a secret and update the services that use it.",
        ("fairway secret rotate db-password ./password.txt", "fairway secret rotate db-password - --keep-services"),
        (
            _name("secret"),
            _FILE,
            flag("--keep-services", help="keep the old value in services until their next deploy"),
            DETACH,
            TIMEOUT,
            OUTPUT,
        ),
    ),
    _ls("secret", "List secrets."),
    _inspect(
        "secret",
        "Show the versions of a secret and the services that use them. The value is never shown.",
        "db-password",
    ),
    _remove("secret", "db-password"),
    _create(
        "config",
        "Create a config. Compose files refer to it with 'external: true'.",
        ("fairway config create site.conf ./site.conf",),
    ),
    _ls("config", "List configs."),
    _inspect(
        "config", "Show the versions of a config, the services that use them and the latest content.", "site.conf"
    ),
    _remove("config", "site.conf"),
)
