"""Declares `upgrade`, which upgrades Fairway itself. It is a variant of `maintenance run` with fewer options.

A command's `method` is the API method or right that `fairway auth can-i` checks for it. A `form` names a table of
fields, each of which becomes a further option.
"""

from __future__ import annotations

from cli.catalogue.command import DETACH, OUTPUT, Command, flag, option

SHA256 = option("--sha256", metavar="DIGEST", help="the digest that the package must have (default: from FILE.sha256)")
ALLOW_DOWNGRADE = flag("--allow-downgrade", help="install it also on hosts that have a newer build, without asking")
UPGRADE_FAIRWAY = option(
    "--upgrade-fairway",
    dest="package",
    metavar="FILE",
    help="install this package, as 'fairway upgrade' does; hosts are drained only with a reboot",
)

UPGRADE = Command(
    "upgrade",
    "cli.commands.upgrade:upgrade",
    "Upgrade Fairway on one host after the other, or continue an upgrade. Containers keep running.",
    ("fairway upgrade", "fairway upgrade fairway_0.20.0_amd64.deb --hosts zone=a"),
    (
        option(
            "package",
            metavar="FILE",
            nargs="?",
            help="a .deb or wheel of Fairway, with its signature in FILE.sig (default: this client's version)",
        ),
        SHA256,
        ALLOW_DOWNGRADE,
        flag("--dry-run", help="only check the package, and show the version that each host has and would get"),
        DETACH,
        OUTPUT,
    ),
    form="spec.maintenance.runs:UPGRADE",
    method="admin",
)
