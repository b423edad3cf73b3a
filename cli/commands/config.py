"""Implements `render` (alias `config`), which prints the merged Compose files without contacting a cluster."""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from cli.compose import mentioned, project
from cli.compose.model import Choices, Model
from cli.compose.printing import as_json, as_yaml
from cli.compose_files import is_file_name, read_model
from connection.failure import EXIT_OK, CommandFailed

FORMATS = ("yaml", "json")


def config(options: argparse.Namespace) -> int:
    files = [argument for argument in options.file if is_file_name(argument)]
    names = [argument for argument in options.file if argument not in files]
    choices = Choices(
        options.name,
        options.profile,
        options.env_file,
        options.project_directory,
        keeps_variables=options.no_interpolate,
        checks=not options.no_consistency and not options.variables,
        services=() if options.quiet else names,
        # With --quiet, check the whole file, as a deploy of these services would.
        enabled=names if options.quiet else (),
    )
    model = read_model([*files, *options.files], choices)
    if options.quiet:
        if unknown_services := [name for name in names if name not in model.data["services"]]:
            raise CommandFailed("", f"there is no service {unknown_services[0]}")
        if choices.checks and not choices.keeps_variables:
            _validate(model)
        return EXIT_OK
    output_format = options.format
    target = options.output
    if target in FORMATS:
        output_format = target
        target = ""
    list_name = next((name for name in _LISTERS if getattr(options, name)), "")
    if list_name:
        text = "".join(f"{line}\n" for line in _LISTERS[list_name](model))
    elif options.explain:
        text = _format_explanations(model, output_format)
    elif options.variables:
        text = _variables(model, output_format)
    elif options.hash:
        text = _hashes(model, options.hash)
    else:
        data = _paths_as_written(model) if options.no_path_resolution else model.data
        text = (as_json if output_format == "json" else as_yaml)(data, escape=not options.no_interpolate)
    if not target:
        if isinstance(sys.stdout, io.TextIOWrapper):
            sys.stdout.reconfigure(encoding="utf-8")  # Compose files are UTF-8 in every locale
        print(text, end="")
        return EXIT_OK
    try:
        Path(target).write_text(text, encoding="utf-8")
    except OSError as error:
        raise CommandFailed(f"write {target}", error.strerror or str(error)) from error
    return EXIT_OK


def _validate(model: Model) -> None:
    """Raises CommandFailed if a deploy would reject the project on any machine.

    Problems that may be specific to this machine are only warnings, since a CI pipeline often lacks the secrets.
    """
    lines, is_certain = project.validate(model)
    if is_certain:
        raise CommandFailed("", "\n".join(lines))
    for line in lines:
        print(f"warning: {line}", file=sys.stderr)


def _services(model: Model) -> Iterable[str]:
    return sorted(model.data["services"])


def _images(model: Model) -> Iterable[str]:
    services = model.data["services"]
    return [services[name].get("image", f"{model.name}-{name}") for name in sorted(services)]


def _profiles(model: Model) -> Iterable[str]:
    """Returns all profile names. `model.hidden` has those of the services that are disabled."""
    enabled_profiles = [service.get("profiles", ()) for service in model.data["services"].values()]
    return sorted({profile for profiles in (*enabled_profiles, *model.hidden.values()) for profile in profiles})


def _environment(model: Model) -> Iterable[str]:
    return [f"{name}={value}" for name, value in sorted(model.environment.items())]


def _section_lister(kind: str) -> Callable[[Model], Iterable[str]]:
    return lambda model: sorted(model.data.get(kind, {}))


# Keyed by the option that selects the list.
_LISTERS: Mapping[str, Callable[[Model], Iterable[str]]] = {
    "services": _services,
    "images": _images,
    "volumes": _section_lister("volumes"),
    "networks": _section_lister("networks"),
    "profiles": _profiles,
    "environment": _environment,
}


def _variables(model: Model, output_format: str) -> str:
    variables = mentioned.variables(model.files)
    if output_format == "json":
        entries = {
            variable.name: {
                "Name": variable.name,
                "DefaultValue": variable.default,
                "PresenceValue": variable.alternate,
                "Required": variable.required,
            }
            for variable in variables
        }
        return json.dumps(entries, indent=4) + "\n"
    from cli.printing.output import table

    headings = ("NAME", "REQUIRED", "DEFAULT VALUE", "ALTERNATE VALUE")
    rows = [
        (variable.name, str(variable.required).lower(), variable.default, variable.alternate) for variable in variables
    ]
    return "\n".join(table(headings, rows)) + "\n"


def _format_explanations(model: Model, output_format: str) -> str:
    from cli.compose.explaining import explain_keys
    from cli.printing.output import table

    explanations = explain_keys(model)
    if output_format == "json":
        lines = [
            {
                "file": explanation.place.file,
                "line": explanation.place.line,
                "key": explanation.key,
                "meaning": explanation.meaning,
            }
            for explanation in explanations
        ]
        return json.dumps(lines, indent=2, ensure_ascii=False) + "\n"
    rows = [
        (f"{explanation.place.file}:{explanation.place.line}", explanation.key, explanation.meaning)
        for explanation in explanations
    ]
    return "\n".join(table(("LINE", "KEY", "ON A CLUSTER"), rows)) + "\n"


def _hashes(model: Model, names: str) -> str:
    """Returns a hash of each service's configuration, one per line. The hashes are specific to Fairway."""
    services = model.data["services"]
    service_names = sorted(services) if names == "*" else names.split(",")
    lines = []
    for name in service_names:
        if name not in services:
            raise CommandFailed("", f"there is no service {name}")
        text = json.dumps(services[name], sort_keys=True)
        lines.append(f"{name} {hashlib.sha256(text.encode()).hexdigest()}\n")
    return "".join(lines)


def _paths_as_written(model: Model) -> dict[str, Any]:
    data: Any = json.loads(json.dumps(model.data))
    for path, text in model.written.items():
        parent = data
        for key in path[:-1]:
            parent = parent[key]
        parent[path[-1]] = text
    assert isinstance(data, dict)
    return data
