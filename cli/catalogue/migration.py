"""Declares the commands that import apps and their data from Docker."""

from __future__ import annotations

from cli.catalogue.command import OUTPUT, Command, flag, host_option, option

DOCKER_HOST = "unix:///var/run/docker.sock"
_IMPORT_OPTIONS = (
    option("--docker-host", metavar="URL", default=DOCKER_HOST, help=f"Docker socket (default {DOCKER_HOST})"),
    option("--to", metavar="FOLDER", default=".", help="write one folder per app to FOLDER (default: .)"),
    flag("--digests", help="pin images by digest"),
    flag("--with-secrets", help="write passwords found in environment variables to .env (mode 0600)"),
    flag("--force", help="overwrite existing files"),
    OUTPUT,
)

MIGRATION: tuple[Command, ...] = (
    Command(
        "import swarm",
        "cli.commands.migration:swarm",
        "Generate Compose files from Docker Swarm stacks, with a plan for moving their data.",
        (
            "fairway import swarm",
            "fairway import swarm shop --to apps",
            "fairway import swarm --docker-host unix://...",
        ),
        (option("stacks", metavar="STACK", nargs="*", help="limit to these (default: all)"), *_IMPORT_OPTIONS),
    ),
    Command(
        "import compose",
        "cli.commands.migration:compose",
        "Generate Compose files from running Compose projects, with a plan for moving their data.",
        ("fairway import compose", "fairway import compose shop --to apps"),
        (option("projects", metavar="PROJECT", nargs="*", help="limit to these (default: all)"), *_IMPORT_OPTIONS),
    ),
    Command(
        "volume import",
        "cli.commands.volumes.data:import_volume",
        "Import a tar archive, plain or gzip, into a volume. Stop services that use the volume first.",
        (
            "fairway volume import shop/data data.tar",
            "ssh old-host 'tar -C /srv/data -c .' | fairway volume import shop/data --host host-2",
        ),
        (
            option("volume", metavar="VOLUME|APP/VOLUME", help="target volume; APP/VOLUME is created if missing"),
            option("file", metavar="FILE", nargs="?", default="-", help="tar archive (default: standard input)"),
            host_option("host for a new volume"),
            flag("--replace", help="replace existing data"),
            flag("--allow-empty", help="accept an archive without files, even if that empties the volume"),
            OUTPUT,
        ),
    ),
)
