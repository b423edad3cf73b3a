"""Implements `image load --regions`, which loads one image archive into several linked clusters (regions)."""

from __future__ import annotations

import argparse
import contextlib
import shutil
import tempfile
from typing import Any

from cli import image_archives
from cli.commands.images import open_archive, warn_of_containerd_options
from cli.connection import connect
from cli.file_chunks import file_chunks
from cli.printing import humanize, output
from cli.regions import chosen_regions, in_region, list_regions, named_failures
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto.control_pb2 import LoadImageRequest


def load(options: argparse.Namespace) -> int:
    operation = f"load the image {options.file}"
    if options.from_containerd:
        raise CommandFailed(operation, "--regions needs an archive, not --from-containerd", EXIT_USAGE)
    warn_of_containerd_options(options)
    own_region = connect(options)
    regions = list_regions(own_region)
    names = chosen_regions(options.regions, regions)
    json_items: list[dict[str, Any]] = []
    with contextlib.ExitStack() as stack:
        file = stack.enter_context(open_archive(options.file))
        if not file.seekable():
            pipe = file
            file = stack.enter_context(tempfile.TemporaryFile())
            try:
                shutil.copyfileobj(pipe, file)
            except OSError as error:
                raise CommandFailed(operation, f"cannot keep a copy in {tempfile.gettempdir()}: {error}") from error
        for name in names:
            with in_region(own_region, name, regions) as cluster, named_failures(name):
                reply = image_archives.load(
                    cluster, operation, lambda: file_chunks(file), LoadImageRequest(name=options.name)
                )
            for warning in reply.warnings:
                output.warn(f"{name}: {warning}")
            for image in reply.images:
                json_items.append({"region": name, **output.plain(image)})
                if options.output != "json":
                    size = humanize.size(image.size_bytes)
                    print(f"Loaded {image.meta.name} in {name} ({size}, {image.manifest_digest})")
    if options.output == "json":
        output.print_json(json_items)
    return EXIT_OK
