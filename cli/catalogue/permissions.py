"""Declares the commands that allow tasks to use host paths, devices and privileges.

A "limit" denies a kind of access that is otherwise allowed by default. A "strict" cluster has tighter defaults.
A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

from cli.catalogue.command import OUTPUT, Command, Option, flag, host_option, option

_MODULE = "cli.commands.allow:"
_NODE = host_option("limit to this host (default: all hosts)")
_APP = option("--app", metavar="APP[/SERVICE]", default="", help="limit to this app or service (default: all apps)")
_ADMINS_ONLY = flag("--admins-only", help="with --tenant: not for those who may only deploy or exec there")
_TARGET = option(
    "target", metavar="APP[/SERVICE]", nargs="?", default="", help="app or service to allow (default: all apps)"
)

# Each entry is (kind, metavar, help, examples, extra options).
_KINDS_WITH_VALUE: tuple[tuple[str, str, str, tuple[str, ...], tuple[Option, ...]], ...] = (
    (
        "mount",
        "PATH",
        "Allow bind mounts of a host path and everything below it.",
        ("fairway allow mount /srv/media --host host-1", "fairway allow mount /srv --app shop --read-only"),
        (flag("--read-only", help="allow read-only mounts only"),),
    ),
    (
        "device",
        "PATH",
        "Allow access to a host device, or to all devices in a folder.",
        ("fairway allow device /dev/dri --host host-1",),
        (),
    ),
    (
        "capability",
        "NAME",
        "Allow a Linux capability where capabilities are limited (see 'fairway allow limit').",
        ("fairway allow capability NET_ADMIN --app vpn",),
        (),
    ),
    (
        "log-receiver",
        "ADDRESS",
        "Allow a log receiver on the host where log receivers are limited.",
        ("fairway allow log-receiver tcp://127.0.0.1:24224", "fairway allow log-receiver /etc/ssl/logs"),
        (),
    ),
    (
        "address",
        "CIDR",
        "Allow floating addresses in a range.",
        ("fairway allow address 192.0.2.10 --app shop", "fairway allow address 192.0.2.8/29"),
        (),
    ),
)
# Each entry is (kind, help, example).
_KINDS_WITH_TARGET: tuple[tuple[str, str, str], ...] = (
    (
        "privileged",
        "Allow privileged containers, whose root user is root on the host.",
        "fairway allow privileged ci/runner",
    ),
    ("host-network", "Allow network_mode: host.", "fairway allow host-network home/assistant"),
    (
        "host-pid",
        "Allow pid: host, which lets tasks see and kill the processes of the host.",
        "fairway allow host-pid monitoring/exporter",
    ),
    ("host-ipc", "Allow ipc: host.", "fairway allow host-ipc render"),
    ("export", "Allow services to be exported to other regions, and to fail over.", "fairway allow export shop"),
    (
        "unconfined",
        "Allow custom or disabled seccomp and AppArmor profiles where profiles are limited.",
        "fairway allow unconfined ci/runner",
    ),
)
KINDS = (*(kind for kind, *_ in _KINDS_WITH_VALUE), *(kind for kind, *_ in _KINDS_WITH_TARGET))
LIMITED = ("capability", "unconfined", "log-receiver", "address")  # the kinds that `allow limit` accepts

PERMISSIONS: tuple[Command, ...] = (
    *(
        Command(
            f"allow {kind}",
            f"{_MODULE}allow_value",
            help,
            examples,
            (option("value", metavar=metavar), *extra_options, _APP, _ADMINS_ONLY, _NODE, OUTPUT),
        )
        for kind, metavar, help, examples, extra_options in _KINDS_WITH_VALUE
    ),
    *(
        Command(f"allow {kind}", f"{_MODULE}allow_target", help, (example,), (_TARGET, _ADMINS_ONLY, _NODE, OUTPUT))
        for kind, help, example in _KINDS_WITH_TARGET
    ),
    Command(
        "allow limit",
        f"{_MODULE}limit",
        "Deny capabilities, profiles, log receivers or floating addresses that are not explicitly allowed.",
        ("fairway allow limit capability", "fairway allow limit unconfined --host host-1"),
        (option("kind", choices=LIMITED, help="what to limit"), _APP, _NODE, OUTPUT),
    ),
    Command(
        "strict",
        "cli.commands.strict:run",
        "Make the cluster strict. Lists what stops working, and asks first on a terminal. Running services keep what "
        "they use.",
        ("fairway strict --dry-run", "fairway strict"),
        (
            flag("--dry-run", help="only list what would change, and what stays open"),
            flag("-y", "--yes", help="do not ask on a terminal"),
            OUTPUT,
        ),
        method="MakeStrict",
    ),
    Command(
        "allow ls",
        f"{_MODULE}ls",
        "List permissions.",
        ("fairway allow ls", "fairway allow ls -o json"),
        (OUTPUT,),
        method="GetCluster",
    ),
    Command(
        "allow rm",
        f"{_MODULE}remove",
        "Remove a permission. Repeat the arguments used to allow it. Running tasks stay; new ones do not start.",
        (
            "fairway allow rm mount /srv/media",
            "fairway allow rm privileged ci/runner",
            "fairway allow rm limit capability",
        ),
        (
            option("kind", choices=[*KINDS, "limit"], metavar="KIND", help=f"{', '.join(KINDS)} or limit"),
            option("value", metavar="VALUE", nargs="?", default="", help="the allowed path, name, address or app"),
            flag("--read-only", help="has no effect"),
            _APP,
            _NODE,
            OUTPUT,
        ),
    ),
)
