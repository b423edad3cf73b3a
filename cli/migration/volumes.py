"""Converts Docker's named volumes, and builds the commands that export their data."""

from __future__ import annotations

import shlex
from collections.abc import Mapping

from cli.migration.app import App, JsonObject, escaped
from cli.migration.hidden_values import option_list
from cli.migration.mounts import allow
from proto.objects_pb2 import Mount
from proto.rules.container_rules import REMOTE_FILE_SYSTEMS
from spec.volumes.remotes import remote_names


def drivers(listing: JsonObject | None) -> dict[str, tuple[str, Mapping[str, str]]]:
    """Returns (driver, options) by volume name, from Docker's volume list."""
    volumes = (listing or {}).get("Volumes") or ()
    return {volume["Name"]: (volume["Driver"], volume.get("Options") or {}) for volume in volumes}


def remote(app: App, driver: str, options: Mapping[str, str]) -> JsonObject | None:
    """Returns the definition of a network volume, whose data stays where it is, or None for any other volume."""
    kind = options.get("type", "")
    device = options.get("device", "")
    if driver not in ("", "local") or kind not in REMOTE_FILE_SYSTEMS:
        return None
    mount_options = [option.strip() for option in options.get("o", "").split(",")]
    for remote_name in remote_names(Mount(file_system=kind, source=device, options=mount_options)):
        allow(app, f"mount {shlex.quote(remote_name)} --app {app.name}")
    driver_options = {name: escaped(value) for name, value in options.items()}
    if options.get("o"):
        driver_options["o"] = option_list(app, kind, options["o"])
    return {"driver_opts": driver_options}


def archive_of(app: App, name: str, driver: str, options: Mapping[str, str]) -> str:
    """Returns the command that archives a volume's data, to be run while no container uses it."""
    if driver in ("", "local") and not options:
        folder = f'"$(docker volume inspect -f "{{{{.Mountpoint}}}}" {name})"'
        return f"tar -C {folder} -c ."
    if driver in ("", "local") and "bind" in options.get("o", "").split(","):
        return f"tar -C {shlex.quote(options.get('device', ''))} -c ."
    # With this driver, the data is only accessible from a container.
    detail = options.get("device") or options.get("type") or "no options"
    app.note(
        f"The volume {name} uses the driver {driver or 'local'} ({detail}). Here it is a folder on one host with "
        "the same data. The command that copies it needs the image busybox."
    )
    return f"docker run --rm -v {name}:/from:ro busybox tar -C /from -c ."
