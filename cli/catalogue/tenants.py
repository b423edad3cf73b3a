"""Declares the commands that manage tenants.

A command's `method` is the API method or right that `fairway auth can-i` checks for it. A `form` names a table of
fields, each of which becomes a further option.
"""

from __future__ import annotations

from cli.catalogue.command import OUTPUT, QUIET, Command, flag, option, repeatable

_MODULE = "cli.commands.tenants.manage:"
_FORM = "spec.tenants:SETTINGS"
_TENANT = option("name", metavar="TENANT")
_DRY_RUN = flag("--dry-run", help="only show what would change")

TENANTS: tuple[Command, ...] = (
    Command(
        "tenant create",
        f"{_MODULE}create",
        "Create an isolated tenant. A tenant that exists and is not isolated is granted what its apps use.",
        (
            "fairway tenant create shop --domain shop.example.com --port-range 9000-9099",
            "fairway tenant create ml --hosts node.labels.pool==gpu --exclusive-hosts --gpus 4",
        ),
        (option("name", metavar="NAME"), _DRY_RUN, OUTPUT),
        form=_FORM,
    ),
    Command(
        "tenant update",
        f"{_MODULE}update",
        "Change the grants, defaults or quota of a tenant. Options that may be repeated add to what it has.",
        (
            "fairway tenant update shop --domain shop.example.org --memory-limit 64g --default-memory 512m",
            "fairway tenant update shop --remove domain=shop.example.com --remove tasks",
        ),
        (
            _TENANT,
            repeatable(
                "--remove", metavar="OPTION[=VALUE]", help="reset an option, or remove one value; may be repeated"
            ),
            _DRY_RUN,
            OUTPUT,
        ),
        form=_FORM,
    ),
    Command(
        "tenant ls",
        f"{_MODULE}ls",
        "List the tenants that you can see.",
        ("fairway tenant ls",),
        (QUIET, OUTPUT),
        method="GetCluster",
    ),
    Command(
        "tenant show",
        f"{_MODULE}show",
        "Show the grants of a tenant and its usage against its quota.",
        ("fairway tenant show", "fairway tenant show shop -o json"),
        (option("name", metavar="TENANT", nargs="?", default="", help="default: the tenant you work in"), OUTPUT),
        method="GetCluster",
    ),
    Command(
        "tenant rm",
        f"{_MODULE}remove",
        "Remove a tenant that has no apps and volumes, with its secrets, images, permissions and grants.",
        ("fairway tenant rm shop",),
        (_TENANT, _DRY_RUN, OUTPUT),
    ),
)
