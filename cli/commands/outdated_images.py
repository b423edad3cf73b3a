"""Implements `image outdated`, which lists running images whose registry has a new digest or a newer tag."""

from __future__ import annotations

import argparse

from cli.connection import connect
from cli.printing import humanize, output
from connection.failure import EXIT_FAILED, EXIT_OK, EXIT_WARNINGS
from proto.image_updates_pb2 import CheckImagesRequest, ImageUpdate
from spec.formatting import in_tenant, names_text

CALL_SECONDS_MAX = 1800.0
HEADINGS = ("IMAGE", "TAG", "NEWER", "NEWER MAJOR", "SERVICES")


def outdated(options: argparse.Namespace) -> int:
    request = CheckImagesRequest(app=options.app)
    cluster = connect(options)
    results = list(
        cluster.stream("check images", lambda control: control.CheckImages(request, timeout=CALL_SECONDS_MAX))
    )
    outdated_images = [update for update in results if update.new_digest or update.newer_tag or update.newer_major_tag]
    failures = [update for update in results if update.problem]
    listed_images = (
        results if options.all else [update for update in results if update in outdated_images or update.problem]
    )
    if options.output == "json":
        output.print_items(listed_images)
    elif listed_images:
        output.print_table(HEADINGS, [*map(_row, listed_images)])
    else:
        current_count = sum(update.state == ImageUpdate.STATE_CURRENT for update in results)
        suffix = (
            f"; {len(results) - current_count} local or pinned, and not checked" if current_count < len(results) else ""
        )
        print(f"{humanize.plural(current_count, 'image')} up to date{suffix}.")
    for failure in failures:
        output.warn(f"{failure.image}: {failure.problem}")
    return EXIT_FAILED if failures else EXIT_WARNINGS if outdated_images and options.exit_code else EXIT_OK


def _row(update: ImageUpdate) -> tuple[str, ...]:
    state = humanize.enum(ImageUpdate.State.DESCRIPTOR, update.state).replace("_", " ").replace("-", " ")
    services = in_tenant(names_text(update.services, "services"), update.tenant)
    return update.image, state, update.newer_tag or "-", update.newer_major_tag or "-", services
