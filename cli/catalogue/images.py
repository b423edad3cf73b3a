"""Declares the commands for images and registries.

A command's `method` is the API method or right that `fairway auth can-i` checks for it. `also` lists an option's hidden
aliases.
"""

from __future__ import annotations

from cli.catalogue.command import (
    ALL_TENANTS,
    BUILDER,
    COMPOSE,
    OUTPUT,
    QUIET,
    WIDE,
    Command,
    compatibility_flag,
    flag,
    option,
    regions,
    repeatable,
)

CONTAINERD_SOCKET = "/run/containerd/containerd.sock"
CONTAINERD_NAMESPACE = "default"
_CONTAINERD_OPTIONS = (
    option(
        "-n",
        "--namespace",
        default=CONTAINERD_NAMESPACE,
        help=f"containerd namespace (default: {CONTAINERD_NAMESPACE})",
    ),
    option(
        "--containerd",
        metavar="SOCKET",
        default=CONTAINERD_SOCKET,
        help=f"containerd socket (default {CONTAINERD_SOCKET})",
    ),
)
_IMAGE = option("image", metavar="IMAGE", help="image name or digest prefix")
_REGISTRY = option("registry", metavar="REGISTRY", help="registry host, such as docker.io or registry.example:5000")
_OPTIONAL_REGISTRY = option(
    "registry",
    metavar="REGISTRY",
    nargs="?",
    default="docker.io",
    help="registry host, such as registry.example:5000 (default docker.io)",
)

IMAGES: tuple[Command, ...] = (
    Command(
        "build",
        "cli.commands.build:build",
        "Build images and load them into the cluster. No registry is needed.",
        ("fairway build", "fairway build web --no-cache", "fairway build -f compose.yaml --build-arg VERSION=2"),
        (
            *COMPOSE,
            flag("--no-cache", help="do not use the build cache"),
            flag("--pull", help="always pull newer versions of base images"),
            repeatable("--build-arg", metavar="NAME=VALUE", help="set a build argument; may be repeated"),
            BUILDER,
            flag("-q", "--quiet", help="print only image names"),
        ),
        method="LoadImage",
    ),
    Command(
        "image pull",
        "cli.commands.images:pull",
        "Pull images into the cluster.",
        ("fairway image pull redis:7", "fairway image pull registry.example:5000/team/web@sha256:..."),
        (option("images", metavar="IMAGE", nargs="+"), OUTPUT),
        method="PullImage",
    ),
    Command(
        "image outdated",
        "cli.commands.outdated_images:outdated",
        "Ask registries which running images have a new digest or a newer version. Nothing is pulled or updated.",
        ("fairway image outdated", "fairway image outdated shop --all"),
        (
            option("app", metavar="APP", nargs="?", default="", help="only the images of this app"),
            flag("-a", "--all", help="also list images that are up to date, local or pinned"),
            flag("--exit-code", help="exit with 5 if an image is outdated"),
            OUTPUT,
        ),
        method="CheckImages",
    ),
    Command(
        "image load",
        "cli.commands.images:load",
        "Load an image into the cluster. It can be an archive of 'docker save', in OCI layout, or in containerd.",
        (
            "fairway image load web.tar",
            "docker save web:1 | fairway image load -",
            "fairway image load --from-containerd web:1",
        ),
        (
            option("file", metavar="FILE", help="tar archive, or - for standard input"),
            option("--name", default="", help="image name (default: the name in the archive)"),
            flag("--from-containerd", help="FILE is the name of an image in this machine's containerd"),
            *_CONTAINERD_OPTIONS,
            regions("loading:load", "load it into these regions"),
            OUTPUT,
        ),
        method="LoadImage",
    ),
    Command(
        "image push",
        "cli.commands.images:push",
        "Load an image from the local containerd, or an image archive, into the cluster.",
        ("fairway image push web.tar", "fairway image push web:1", "fairway image push -n k8s.io web:1 --name web:2"),
        (
            option("file", metavar="FILE|IMAGE", help="image in containerd, tar archive, or - for standard input"),
            option("--name", default="", help="image name in the cluster (default: unchanged)"),
            *_CONTAINERD_OPTIONS,
            OUTPUT,
        ),
        method="LoadImage",
        replaced_by="image load [--from-containerd]",
    ),
    Command(
        "image ls",
        "cli.commands.images:ls",
        "List images.",
        ("fairway image ls",),
        (flag("-a", "--all", help="include project files, which are stored as images"), ALL_TENANTS, QUIET, WIDE),
        method="ListApps",
    ),
    Command(
        "image show",
        "cli.commands.images:inspect",
        "Show the hosts, layers and configuration of an image, and the services that use it.",
        ("fairway image show redis:7", "fairway image show redis:7 -o json"),
        (_IMAGE, OUTPUT),
        method="ListApps",
    ),
    Command(
        "image tag",
        "cli.commands.images:tag",
        "Add a name to an image.",
        ("fairway image tag web:1.4.2 web:stable",),
        (_IMAGE, option("name", metavar="NAME"), OUTPUT),
        method="TagImage",
    ),
    Command(
        "image rm",
        "cli.commands.images:rm",
        "Remove images from the cluster.",
        ("fairway image rm web:1", "fairway image rm web:1 web:2"),
        (
            option("images", metavar="IMAGE", nargs="+"),
            flag("-f", "--force", help="remove the image even if a service uses it"),
            OUTPUT,
        ),
        method="RemoveImage",
    ),
    Command(
        "image prune",
        "cli.commands.images:prune",
        "Remove unused images.",
        ("fairway image prune --dry-run", "fairway image prune --older-than 7d"),
        (
            option(
                "--older-than", metavar="DURATION", default="1h", help="remove only images older than this (default 1h)"
            ),
            flag("--dry-run", help="only show what would be removed"),
            compatibility_flag("-a", "--all", "-f", "--force"),
            OUTPUT,
        ),
        method="RemoveImage",
    ),
    Command(
        "registry login",
        "cli.commands.registries:login",
        "Log in to a registry. Credentials are verified and stored encrypted in the cluster.",
        (
            "fairway registry login docker.io --user ana",
            "pass registry | fairway registry login registry.example -u ana --password-stdin",
        ),
        (
            _OPTIONAL_REGISTRY,
            option(
                "-u",
                "--user",
                default="",
                help="user name (default: prompt); use <token> if the password is an OAuth 2 refresh token",
                also=("--username",),
            ),
            flag("--password-stdin", help="read the password from standard input"),
            OUTPUT,
        ),
    ),
    Command(
        "registry logout",
        "cli.commands.registries:logout",
        "Log out from a registry.",
        ("fairway registry logout docker.io",),
        (_OPTIONAL_REGISTRY, OUTPUT),
    ),
    Command(
        "registry set",
        "cli.commands.registries:update",
        "Change the connection settings of a registry. Other settings are kept.",
        (
            "fairway registry set registry.example:5000 --ca ca.pem",
            "fairway registry set 10.0.0.5:5000 --insecure",
            "fairway registry set docker.io --mirror mirror.example",
            "fairway registry set registry.example --credential-helper /usr/bin/docker-credential-ecr-login",
        ),
        (
            _REGISTRY,
            flag("--insecure", help="use plain HTTP"),
            flag("--secure", help="use HTTPS again"),
            option("--ca", metavar="FILE", default="", help="PEM file of an additional CA to trust"),
            flag("--no-ca", help="remove the additional CA"),
            repeatable(
                "--mirror",
                metavar="HOST[/PATH]",
                help="registry to try first; may be repeated; replaces existing mirrors",
            ),
            flag("--no-mirrors", help="remove all mirrors"),
            option(
                "--credential-helper",
                metavar="PROGRAM",
                default="",
                help="path of a Docker credential helper on the voters; replaces a login",
            ),
            flag("--no-credential-helper", help="remove the credential helper"),
            flag("--allow-internal", help="let tenants pull from it although it is on a host or in the cluster"),
            flag("--no-allow-internal", help="undo --allow-internal"),
            OUTPUT,
        ),
        method="admin",
    ),
    Command(
        "registry ls",
        "cli.commands.registries:ls",
        "List registries with settings or credentials.",
        ("fairway registry ls",),
        (ALL_TENANTS, QUIET, OUTPUT),
        method="ListApps",
    ),
    Command(
        "registry rm",
        "cli.commands.registries:remove",
        "Remove the settings and credentials of a registry.",
        ("fairway registry rm registry.example:5000",),
        (_REGISTRY, OUTPUT),
    ),
)
