"""Implements `image pull`, `load`, `push`, `ls`, `inspect`, `tag`, `rm` and `prune`."""

from __future__ import annotations

import argparse
import contextlib
import json
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO

from cli import image_archives, pulling
from cli.catalogue.images import CONTAINERD_NAMESPACE, CONTAINERD_SOCKET
from cli.connection import connect
from cli.durations import option_duration_ms
from cli.file_chunks import file_chunks
from cli.local_fallback import call_with_local_fallback
from cli.printing import humanize, output
from cli.printing.output import print_details
from connection.cluster import CALL_SECONDS_MAX
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2, objects_pb2


def pull(options: argparse.Namespace) -> int:
    cluster = connect(options)
    as_json = options.output == "json"
    replies = []
    for image in options.images:
        replies.append(pulling.pull(cluster, image, True, sys.stderr if as_json else sys.stdout))
        if not as_json:
            print(pulling.describe_pull(replies[-1]))
    if as_json:
        output.print_items(replies)
    return EXIT_OK


def load(options: argparse.Namespace) -> int:
    if options.from_containerd:
        return _load_from_containerd(options)
    warn_of_containerd_options(options)
    with open_archive(options.file) as file:
        return _send_archive(options, lambda: file_chunks(file), options.name, repeatable=file.seekable())


def push(options: argparse.Namespace) -> int:
    options.from_containerd = options.file != "-" and not Path(options.file).is_file()
    return load(options)


def warn_of_containerd_options(options: argparse.Namespace) -> None:
    if (options.containerd, options.namespace) != (CONTAINERD_SOCKET, CONTAINERD_NAMESPACE):
        output.warn(
            "--containerd and --namespace have no effect on an archive; they are for image load --from-containerd"
        )


def _load_from_containerd(options: argparse.Namespace) -> int:
    from cli.containerd_image import ContainerdImage  # imported late: it loads containerd's whole API

    with ContainerdImage(options.file, options.containerd, options.namespace) as image:
        return _send_archive(options, image.archive, options.name or image.name, repeatable=True)


def _send_archive(options: argparse.Namespace, archive: image_archives.Archive, name: str, *, repeatable: bool) -> int:
    """Sends an archive to the cluster."""
    operation = f"load the image {options.file}"
    first_request = control_pb2.LoadImageRequest(name=name)
    reply = image_archives.load(connect(options), operation, archive, first_request, repeatable=repeatable)
    for warning in reply.warnings:
        output.warn(warning)
    if options.output == "json":
        output.print_items(reply.images)
    else:
        for image in reply.images:
            print(f"Loaded {image.meta.name} ({humanize.size(image.size_bytes)}, {image.manifest_digest})")
    return EXIT_OK


@contextlib.contextmanager
def open_archive(path: str) -> Iterator[BinaryIO]:
    if path == "-":
        if sys.stdin.isatty():
            raise CommandFailed("load the image", "pipe an archive into standard input", EXIT_USAGE)
        yield sys.stdin.buffer
        return
    try:
        file = Path(path).open("rb")  # noqa: SIM115 - closed below; only opening may fail here
    except OSError as error:
        raise CommandFailed(f"read {path}", error.strerror or str(error)) from error
    with file:
        yield file


def ls(options: argparse.Namespace) -> int:
    request = control_pb2.ListImagesRequest(all=options.all)
    reply = call_with_local_fallback(
        connect(options),
        "list images",
        lambda control: control.ListImages(request, timeout=CALL_SECONDS_MAX),
        lambda local: local.ListOwnImages(request, timeout=CALL_SECONDS_MAX),
        repeatable=True,
    )
    images = sorted(reply.images, key=lambda image: (image.meta.name, image.meta.tenant, image.app))
    wide = options.output == "wide"
    has_app_column = any(image.app for image in images)

    def row(image: objects_pb2.Image) -> list[str]:
        digest = image.manifest_digest
        return [
            image.meta.name,
            digest if wide else digest.removeprefix("sha256:")[:12],
            humanize.size(image.size_bytes),
            f"{len(image.node_ids)}/{reply.node_count}",
            *([f"{image.operating_system}/{image.architecture}", image.meta.id] if wide else []),
            *[image.app or "-"] * has_app_column,
        ]

    headings = ["IMAGE", "DIGEST", "SIZE", "HOSTS", *(["PLATFORM", "ID"] if wide else []), *["APP"] * has_app_column]
    return output.print_list(options, images, lambda image: image.meta.name, headings, row, output.tenant_of)


def rm(options: argparse.Namespace) -> int:
    cluster = connect(options)
    replies = []
    for image in options.images:
        request = control_pb2.RemoveImageRequest(image=image, force=options.force)
        reply = cluster.ask(f"remove the image {image}").RemoveImage(request)
        replies.append(reply)
        if options.output != "json":
            print("".join(f"Removed {name}\n" for name in reply.removed), end="")
    if options.output == "json":
        output.print_one_or_more(replies)
    return EXIT_OK


def inspect(options: argparse.Namespace) -> int:
    request = control_pb2.InspectImageRequest(image=options.image)
    reply = connect(options).read(f"inspect the image {options.image}").InspectImage(request)
    manifest = _parse_json(reply.manifest)
    config = _parse_json(reply.config)
    if options.output == "json":
        fields = output.plain(reply)
        fields.update(manifest=manifest, config=config)
        output.print_json(fields)
        return EXIT_OK
    print_details(_detail_rows(reply, config), 13)
    layers = manifest.get("layers") or []
    if layers:
        print()
        rows = [(layer["digest"], humanize.size(int(layer["size"])), layer["mediaType"]) for layer in layers]
        output.print_table(("LAYER", "SIZE", "TYPE"), rows)
    return EXIT_OK


def _parse_json(data: bytes) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(data) if data else {}
    return document


def _detail_rows(reply: control_pb2.InspectImageReply, config: dict[str, Any]) -> Iterator[tuple[str, str]]:
    image = reply.image
    run_config = config.get("config") or {}
    yield "Image", image.meta.name
    yield "App", image.app
    yield "Digest", image.manifest_digest
    yield "Index", image.index_digest
    yield "Platform", f"{image.operating_system}/{image.architecture}"
    yield "Size", humanize.size(image.size_bytes)
    yield "Came", _format_origin(image)
    yield "Hosts", str(len(image.node_ids))
    if image.unused_since_unix_ms:
        yield "Unused", f"for {humanize.age(image.unused_since_unix_ms, time.time_ns() // 1_000_000)}"
    yield "Used by", ", ".join(reply.services)
    for heading, name in (("Entrypoint", "Entrypoint"), ("Command", "Cmd")):
        yield heading, json.dumps(run_config[name]) if run_config.get(name) else ""
    for heading, name in (("User", "User"), ("Folder", "WorkingDir"), ("Stop signal", "StopSignal")):
        yield heading, str(run_config.get(name) or "")
    for heading, name in (("Ports", "ExposedPorts"), ("Volumes", "Volumes")):
        yield heading, ", ".join(sorted(run_config.get(name) or {}))
    for text in run_config.get("Env") or []:
        yield "Environment", str(text)
    for name, value in sorted((run_config.get("Labels") or {}).items()):
        yield "Label", f"{name}={value}"


def _format_origin(image: objects_pb2.Image) -> str:
    now = time.time_ns() // 1_000_000
    if image.pulled_unix_ms:
        return f"pulled {humanize.age(image.pulled_unix_ms, now)} ago"
    return f"loaded {humanize.age(image.meta.created_unix_ms, now)} ago"


def tag(options: argparse.Namespace) -> int:
    request = control_pb2.TagImageRequest(image=options.image, name=options.name)
    reply = connect(options).ask(f"tag the image {options.image}").TagImage(request)
    return output.print_result(options, reply.image, f"{reply.image.meta.name} is {reply.image.manifest_digest}")


def prune(options: argparse.Namespace) -> int:
    unused_ms = option_duration_ms("--older-than", options.older_than) if options.older_than not in ("0", "0s") else 0
    request = control_pb2.PruneImagesRequest(unused_ms=unused_ms, plan_only=options.dry_run)
    reply = connect(options).ask("prune images").PruneImages(request)
    if options.output == "json":
        output.print_json(output.plain(reply))
        return EXIT_OK
    verb = "Would remove" if options.dry_run else "Removed"
    print("".join(f"{verb} {name}\n" for name in reply.removed), end="")
    print(f"{humanize.plural(len(reply.removed), 'image')}, {humanize.size(reply.size_bytes)} on every host")
    return EXIT_OK
