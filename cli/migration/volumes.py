"""Docker's named volumes: what becomes of each, and the command that reads its data."""

from __future__ import annotations

import shlex
from collections.abc import Mapping

from cli.migration.app import App, Part, escaped
from cli.migration.hidden_values import option_list
from cli.migration.mounts import allow
from proto.objects_pb2 import Mount
from proto.rules.container_rules import REMOTE_FILE_SYSTEMS
from spec.volumes.remotes import remote_names


def drivers(listed: Part | None) -> dict[str, tuple[str, Mapping[str, str]]]:
    """Volume -> (driver, its options), from what Docker lists."""
    volumes = (listed or {}).get("Volumes") or ()
    return {volume["Name"]: (volume["Driver"], volume.get("Options") or {}) for volume in volumes}


def remote(app: App, driver: str, options: Mapping[str, str]) -> Part | None:
    """The section of a volume whose data is on another machine, and stays there; None for all others."""
    kind, device = options.get("type", ""), options.get("device", "")
    if driver not in ("", "local") or kind not in REMOTE_FILE_SYSTEMS:
        return None
    said = [option.strip() for option in options.get("o", "").split(",")]
    for place in remote_names(Mount(file_system=kind, source=device, options=said)):
        allow(app, f"mount {shlex.quote(place)} --app {app.name}")
    found = {name: escaped(value) for name, value in options.items()}
    if options.get("o"):
        found["o"] = option_list(app, kind, options["o"])
    return {"driver_opts": found}


def archive_of(app: App, name: str, driver: str, options: Mapping[str, str]) -> str:
    """The command that writes an archive of a volume's data while no container uses it."""
    if driver in ("", "local") and not options:
        folder = f'"$(docker volume inspect -f "{{{{.Mountpoint}}}}" {name})"'
        return f"tar -C {folder} -c ."
    if driver in ("", "local") and "bind" in options.get("o", "").split(","):
        return f"tar -C {shlex.quote(options.get('device', ''))} -c ."
    # The driver gives the data to containers only.
    what = options.get("device") or options.get("type") or "no options"
    app.note(
        f"The volume {name} uses the driver {driver or 'local'} ({what}). Here it is a folder on one host with "
        "the same data. The command that copies it needs the image busybox."
    )
    return f"docker run --rm -v {name}:/from:ro busybox tar -C /from -c ."
