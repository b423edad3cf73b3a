"""Implements `image outdated`."""

from __future__ import annotations

import argparse

from cli.connection import connect
from cli.failure import EXIT_FAILED, EXIT_OK, EXIT_WARNINGS
from cli.printing import humanize, output
from proto.image_updates_pb2 import CheckImagesRequest, ImageUpdate
from spec.formatting import in_tenant, names_text

CALL_SECONDS_MAX = 1800.0
HEADINGS = ("IMAGE", "TAG", "NEWER", "NEWER MAJOR", "SERVICES")


def outdated(options: argparse.Namespace) -> int:
    request = CheckImagesRequest(app=options.app)
    cluster = connect(options)
    found = list(cluster.stream("check images", lambda control: control.CheckImages(request, timeout=CALL_SECONDS_MAX)))
    behind = [update for update in found if update.new_digest or update.newer_tag or update.newer_major_tag]
    failed = [update for update in found if update.problem]
    shown = found if options.all else [update for update in found if update in behind or update.problem]
    if options.output == "json":
        output.print_items(shown)
    elif shown:
        output.print_table(HEADINGS, [*map(_row, shown)])
    else:
        checked = sum(update.state == ImageUpdate.STATE_CURRENT for update in found)
        rest = f"; {len(found) - checked} local or pinned, and not checked" if checked < len(found) else ""
        print(f"{humanize.plural(checked, 'image')} up to date{rest}.")
    for failure in failed:
        output.warn(f"{failure.image}: {failure.problem}")
    return EXIT_FAILED if failed else EXIT_WARNINGS if behind and options.exit_code else EXIT_OK


def _row(update: ImageUpdate) -> tuple[str, ...]:
    state = humanize.enum(ImageUpdate.State.DESCRIPTOR, update.state).replace("_", " ").replace("-", " ")
    services = in_tenant(names_text(update.services, "services"), update.tenant)
    return update.image, state, update.newer_tag or "-", update.newer_major_tag or "-", services
