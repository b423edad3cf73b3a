"""Implements `build`, which builds a Compose project's images with Docker or a similar tool on this machine."""

from __future__ import annotations

import argparse
import os
import sys

from cli.building import builders, project
from cli.compose.model import ALL_PROFILES, Choices
from cli.compose_files import is_file_name, read_model
from cli.connection import connect
from cli.printing import humanize
from connection.failure import EXIT_OK, CommandFailed


def build(options: argparse.Namespace) -> int:
    files = [argument for argument in options.file if is_file_name(argument)]
    services = [argument for argument in options.file if argument not in files]
    profiles = [ALL_PROFILES] if services else options.profile  # a named service is built whatever its profile
    choices = Choices(options.name, profiles, options.env_file, options.project_directory, readable=options.allow_read)
    model = read_model([*files, *options.files], choices)
    sections = project.sections(model)
    operation = f"build {model.name}"
    if not_buildable := [name for name in services if name not in sections]:
        raise CommandFailed(operation, f"{', '.join(not_buildable)} has no build section")
    if not sections:
        raise CommandFailed(operation, "no service has a build section")
    builder = builders.find(operation, os.environ, options.builder)
    if builder is None:
        raise CommandFailed(operation, f"no builder works here: {builders.INSTALL}")
    build_options = project.BuildFlags(options.builder, options.no_cache, options.pull, options.build_arg)
    stream = sys.stderr if options.quiet else sys.stdout
    images = project.build(model, builder, services or sections, connect(options), stream, build_options)
    if options.quiet:
        print("\n".join(sorted(images)))
    else:
        print(f"Built {humanize.plural(len(images), 'image')}")
    return EXIT_OK
