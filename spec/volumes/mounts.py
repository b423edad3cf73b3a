"""Defines what containers mount: volumes, host folders, tmpfs, secrets and configs.

"Project files" are files from the Compose project's folder. A deploy uploads ("ships") them to the cluster, and a
mount's `shipped` field identifies them. They are either mounted, or copied into a new volume to "seed" it.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py).
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable
from pathlib import PurePath
from typing import Any

from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_digest
from proto.rules.container_rules import PROPAGATIONS, tmpfs_option_problem
from spec import formatting, values
from spec.kinds import Custom, Flag, Integer, Schema, Size, choice_schema, elements, entries, one_of, text_of
from spec.problems import KeyPath
from spec.table import EXTENSION, Field
from spec.volumes.remote_options import shown_options
from spec.volumes.remotes import remote_problem
from spec.volumes.storage import BLOCK

MOUNTS_MAX = 256  # per service
FILES_MAX = 100  # secrets and configs per service
TMPFS_BYTES_MIN = 4096
PATH_CHARACTERS_MAX = 4096
_TMPFS_MODE_MAX = 0o7777
_FILE_MODE_MAX = 0o777
_ID_MAX = 2**31 - 1
KINDS = {"volume": objects.Mount.KIND_VOLUME, "bind": objects.Mount.KIND_BIND, "tmpfs": objects.Mount.KIND_TMPFS}
_OTHER_KINDS = {
    "cluster": "cluster volumes belong to Swarm",
    "npipe": "only for Windows",
    "image": "copy the files into the service's own image",
}
FILE_KINDS = {"secrets": objects.FILE_KIND_SECRET, "configs": objects.FILE_KIND_CONFIG}
FILE_KIND_NAMES = {objects.FILE_KIND_SECRET: "secret", objects.FILE_KIND_CONFIG: "config"}


def _is_absolute(source: str) -> bool:
    """Returns whether the path is absolute.

    A Windows client's paths have a drive letter until it uploads their files.
    """
    return source.startswith("/") or PurePath(source).is_absolute()


def target_path(text: str) -> str:
    """Validates and normalizes a mount point in the container. Raises ValueError."""
    if not text.startswith("/"):
        raise ValueError(f"{text!r} is not an absolute path in the container")
    path = posixpath.normpath("/" + text.lstrip("/"))
    if path == "/":
        raise ValueError("cannot mount over the root of the container")
    return path


def _read_volumes(value: Any, container: Any, at: KeyPath) -> None:
    for key_path, entry in elements(value, at):
        mount = _parse_mount(entry, key_path) if isinstance(entry, dict) else None
        if mount is not None:
            added = _add(mount, container, key_path)
            if added is not None and added.kind == objects.Mount.KIND_BIND:
                at.findings.binds.append((key_path.path, added))


def _parse_mount(value: dict[str, Any], at: KeyPath) -> objects.Mount | None:
    kind = text_of(value.get("type")) or "volume"
    if kind not in KINDS:
        hint = f" ({_OTHER_KINDS[kind]})" if kind in _OTHER_KINDS else ""
        at["type"].refuse(f"{kind!r} is not supported by Fairway{hint}; use volume, bind or tmpfs")
        return None
    mount = objects.Mount(kind=KINDS[kind], source=text_of(value.get("source")))
    try:
        mount.target = target_path(text_of(value.get("target")))
        mount.read_only = Flag().parse(value.get("read_only") or False)
    except ValueError as error:
        at.refuse(str(error))
        return None
    if kind == "bind" and not mount.source:
        at.refuse("needs source, the path on the host")
        return None
    _check_known_keys(
        value, {"type", "source", "target", "read_only", "consistency", "volume", "bind", "tmpfs"}, {}, at
    )
    options = entries(value.get(kind), at[kind])
    _OPTIONS[kind](options, mount, at[kind])
    for other_kind in KINDS.keys() - {kind}:
        if set(value.get(other_kind) or ()) - {"selinux"}:  # Compose puts `selinux` under `bind` even for volumes
            at[other_kind].refuse(f"belongs to type {other_kind}, not {kind}")
    return mount


def _volume_options(options: Any, mount: objects.Mount, at: KeyPath) -> None:
    _check_known_keys(options, {"nocopy", "subpath"}, {"labels": "put them below volumes at the top"}, at)
    mount.no_copy = Flag().parse(options.get("nocopy") or False)
    if subpath := text_of(options.get("subpath")):
        mount.subpath = posixpath.normpath(subpath)
        if mount.subpath.startswith(("/", "..")) or mount.subpath == ".":
            at["subpath"].refuse(f"{subpath!r} is not a path within the volume")
        elif not mount.source:
            at["subpath"].refuse("needs a volume with a name, the source")


def _bind_options(options: Any, mount: objects.Mount, at: KeyPath) -> None:
    _check_known_keys(options, {"create_host_path", "selinux", "propagation", "recursive"}, {}, at)
    mount.source = posixpath.normpath(mount.source)
    mount.create_host_path = Flag().parse(options.get("create_host_path") or False)
    if text_of(options.get("recursive")) in ("disabled", "writable"):
        at["recursive"].warn("has no effect: mounts below a folder are always included and keep their own options")
    mount.propagation = text_of(options.get("propagation"))
    if mount.propagation in ("private", "rprivate"):
        mount.propagation = ""


def _tmpfs_options(options: Any, mount: objects.Mount, at: KeyPath) -> None:
    _check_known_keys(options, {"size", "mode"}, {}, at)
    mount.source = ""
    try:
        if options.get("size"):
            mount.tmpfs_size_bytes = values.size_bytes(text_of(options["size"]))
        if options.get("mode"):
            mount.tmpfs_mode = _parse_mode(options["mode"], _TMPFS_MODE_MAX)
    except ValueError as error:
        at.refuse(str(error))


def _parse_mode(value: Any, high: int) -> int:
    """Parses a file mode from a number or a string of octal digits. Raises ValueError."""
    text = text_of(value).strip()
    try:
        mode = int(text, 8) if isinstance(value, str | bool) else int(value)
    except (ValueError, OverflowError):
        mode = 0
    if not 0 < mode <= high:
        raise ValueError(f"{text!r} is not an octal mode between 1 and {high:o}")
    return mode


_OPTIONS = {"volume": _volume_options, "bind": _bind_options, "tmpfs": _tmpfs_options}


def _check_known_keys(options: Any, known_keys: set[str], hints: dict[str, str], at: KeyPath) -> None:
    for key in options.keys() - known_keys:
        if key == EXTENSION:
            at[key].warn("has no effect on a mount; it belongs to the volume, under the top-level `volumes`")
        elif not key.startswith("x-"):
            at[key].refuse("is not supported by Fairway" + (f" ({hints[key]})" if key in hints else ""))


def _read_tmpfs(value: Any, container: Any, at: KeyPath) -> None:
    """Reads tmpfs mounts of the form PATH or PATH:size=64m,mode=1777."""
    for key_path, entry in elements(value, at, single=True):
        target, _, options = text_of(entry).partition(":")
        mount = objects.Mount(kind=objects.Mount.KIND_TMPFS)
        try:
            mount.target = target_path(target)
            for option in filter(None, map(str.strip, options.split(","))):
                tmpfs_option(mount, option)
        except ValueError as error:
            key_path.refuse(str(error))
        else:
            _add(mount, container, key_path)


def tmpfs_option(mount: objects.Mount, option: str) -> None:
    """Applies one tmpfs option to the mount. Raises ValueError."""
    name, _, value = option.partition("=")
    if name == "size":
        mount.tmpfs_size_bytes = values.size_bytes(value)
    elif name == "mode":
        mount.tmpfs_mode = _parse_mode(value, _TMPFS_MODE_MAX)
    elif name == "ro":
        mount.read_only = True
    elif name != "rw":
        mount.options.append(option)


def _add(mount: objects.Mount, container: Any, at: KeyPath) -> objects.Mount | None:
    within_limit = len(container.mounts) <= MOUNTS_MAX  # otherwise `_check_mounts` rejects the whole list
    if within_limit and any(existing.target == mount.target for existing in container.mounts):
        at.refuse(f"has two mounts at {mount.target}")
        return None
    at.became("volumes", len(container.mounts))
    container.mounts.append(mount)
    added: objects.Mount = container.mounts[-1]
    return added


def format_mount(mount: objects.Mount) -> str:
    """Formats a mount, such as "volume data at /data (read only)"."""
    if mount.kind == objects.Mount.KIND_SHIPPED:
        return f"{mount.shipped.source} at {mount.target}{' (read only)' if mount.read_only else ''}"
    kind = (
        next(word for word, value in KINDS.items() if value == mount.kind) if mount.kind in KINDS.values() else "mount"
    )
    source = f"{mount.source} at " if mount.source else ""
    extra = f", {formatting.bytes_text(mount.tmpfs_size_bytes)}" if mount.tmpfs_size_bytes else ""
    extra += f", mode {mount.tmpfs_mode:o}" if mount.tmpfs_mode else ""
    extra += f", its {mount.subpath}" if mount.subpath else ""
    extra += ", not filled" if mount.no_copy else ""
    extra += ", made where it is missing" if mount.create_host_path else ""
    extra += "".join(f", {option}" for option in (mount.propagation, *shown_options(mount.options)) if option)
    return f"{kind} {source}{mount.target}{' (read only)' if mount.read_only else ''}{extra}"


class Mounts(Custom):
    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        old_texts, new_texts = ({format_mount(mount) for mount in mounts or ()} for mounts in (old, new))
        reasons = [f"{label} {mount} removed" for mount in sorted(old_texts - new_texts)]
        reasons += [f"{label} {mount} added" for mount in sorted(new_texts - old_texts)]
        return reasons + _shipped_changes(old or (), new or ()) or [f"{label}s changed"]


def _shipped_changes(old: Any, new: Any) -> list[str]:
    """Returns a line such as "./conf changed" for each existing mount whose project files have changed."""
    old_digests = {mount.target: mount.shipped.digest for mount in old if mount.HasField("shipped")}
    return [
        f"{mount.shipped.source} changed"
        for mount in new
        if mount.HasField("shipped") and old_digests.get(mount.target, mount.shipped.digest) != mount.shipped.digest
    ]


def _options_problem(mount: objects.Mount) -> str:
    if mount.kind == objects.Mount.KIND_REMOTE:
        return remote_problem(mount)
    return next(filter(None, map(tmpfs_option_problem, mount.options)), "")


def _check_mounts(value: Any, at: KeyPath) -> None:
    if len(value) > MOUNTS_MAX:
        at.refuse(f"has {len(value)} mounts; the limit is {MOUNTS_MAX}")
        return
    targets = set()
    for index, mount in enumerate(value):
        key_path = at[index]
        if not mount.target.startswith("/") or "\0" in mount.target:
            key_path.refuse(f"{mount.target!r} is not an absolute path in the container")
        elif mount.target in targets:
            key_path.refuse(f"has two mounts at {mount.target}")
        elif mount.subpath and (mount.subpath.startswith("/") or ".." in mount.subpath.split("/")):
            key_path.refuse(f"{mount.subpath!r} is not a path within the volume")
        elif mount.kind == objects.Mount.KIND_VOLUME and "/" in mount.source:
            key_path.refuse(f"{mount.source!r} is not the name of a volume")
        elif mount.kind == objects.Mount.KIND_BIND and not _is_absolute(mount.source):
            key_path.refuse(f"{mount.source!r} is not an absolute path on the host")
        elif 0 < mount.tmpfs_size_bytes < TMPFS_BYTES_MIN:
            key_path.refuse(f"must have a size of at least {formatting.bytes_text(TMPFS_BYTES_MIN)}")
        elif mount.tmpfs_mode > _TMPFS_MODE_MAX:
            key_path.refuse(f"{mount.tmpfs_mode:o} is not an octal mode between 1 and {_TMPFS_MODE_MAX:o}")
        elif mount.propagation and mount.propagation not in PROPAGATIONS:
            key_path.refuse(f"{mount.propagation!r} is not {one_of(PROPAGATIONS)}")
        elif problem := _options_problem(mount) or _shipped_problem(mount):
            key_path.refuse(problem)
        targets.add(mount.target)


def _shipped_problem(mount: objects.Mount) -> str:
    """Returns what is wrong with the project files that are mounted or that seed a volume, or ""."""
    is_shipped = mount.kind == objects.Mount.KIND_SHIPPED
    if not mount.HasField("shipped"):
        return "names no files of its project" if is_shipped else ""
    if not is_shipped and (mount.kind != objects.Mount.KIND_VOLUME or not mount.source):
        return "has files of its project, and is no volume with a name"
    if not is_digest(mount.shipped.digest):
        return f"has files with the digest {mount.shipped.digest!r}, which is none"
    if "/" in mount.shipped.file or mount.shipped.file in (".", ".."):
        return f"{mount.shipped.file!r} is not the name of a file"
    return "has a source that is longer than a path" if len(mount.shipped.source) > PATH_CHARACTERS_MAX else ""


def _file_reader(section: str) -> Callable[[Any, Any, KeyPath], None]:
    kind = FILE_KINDS[section]

    def fill(value: Any, spec: Any, at: KeyPath) -> None:
        for key_path, entry in elements(value, at):
            settings = entry if isinstance(entry, dict) else {"source": entry}
            file = objects.FileMount(kind=kind, name=text_of(settings.get("source")))
            if not file.name:
                key_path.refuse("needs source")
                continue
            base = "/run/secrets" if section == "secrets" else "/"
            path = posixpath.normpath(posixpath.join(base, text_of(settings.get("target")) or file.name))
            file.target = "/" + path.lstrip("/")
            try:
                for name in ("uid", "gid"):
                    if settings.get(name) is not None:
                        setattr(file, name, Integer(0, _ID_MAX).parse(settings[name]))
                if settings.get("mode") is not None:
                    file.mode = _parse_mode(settings["mode"], _FILE_MODE_MAX)
            except ValueError as error:
                key_path.refuse(str(error))
            spec.container.files.append(file)
            at.findings.files.append((key_path.path, spec.container.files[-1]))

    return fill


class Files(Custom):
    """Validates and compares a container's secrets and configs, which share one field."""

    def __init__(self) -> None:
        super().__init__(lambda value, container, at: None, _check_files)

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        """Describes changes of version, location, owner and mode, such as `secret key: version 1 -> 2`."""
        reasons = []
        old_files = {(file.kind, file.name, _destination(file)): file for file in old or ()}
        for file in new or ():
            before = old_files.pop((file.kind, file.name, _destination(file)), None)
            file_label = f"{FILE_KIND_NAMES.get(file.kind, 'file')} {file.name}"
            if before is None:
                reasons.append(f"{file_label} added at {_destination(file)}")
            elif before.version != file.version:
                reasons.append(f"{file_label}: version {before.version} -> {file.version}")
            elif before.file_id != file.file_id:
                reasons.append(f"{file_label} was created again")
            elif before != file:
                reasons.append(
                    f"{file_label}: {f'the rest of {_destination(file)}' if file.variable else 'owner or mode'} changed"
                )
        removed = [
            f"{FILE_KIND_NAMES.get(file.kind, 'file')} {file.name} removed from {_destination(file)}"
            for file in old_files.values()
        ]
        return reasons + removed


def _destination(file: objects.FileMount) -> str:
    return f"${file.variable}" if file.variable else file.target


def _key_path_of(at: KeyPath, file: objects.FileMount) -> KeyPath:
    """Returns the key path for the file's problems. `at` points at `secrets`, even for a config."""
    return KeyPath(at.findings, (*at.path[:-1], "configs")) if file.kind == objects.FILE_KIND_CONFIG else at


def _check_files(value: Any, at: KeyPath) -> None:
    if len(value) > FILES_MAX:
        at.refuse(f"has {len(value)} secrets and configs; the limit is {FILES_MAX}")
        return
    targets = set()
    secrets_at = at
    for file in value:
        file_label = f"{FILE_KIND_NAMES.get(file.kind, 'file')} {file.name}"
        at = _key_path_of(secrets_at, file)
        if file.kind not in FILE_KIND_NAMES or not file.name:
            at.refuse("has a file that is neither a secret nor a config")
        elif file.variable:
            continue  # see spec/secret_variables.py
        elif not file.target.startswith("/") or "\0" in file.target or file.target.endswith("/"):
            at.refuse(f"the target {file.target!r} of {file_label} is not the absolute path of a file")
        elif file.target in targets:
            at.refuse(f"has two mounts at {file.target}")
        elif max(file.uid, file.gid) > _ID_MAX or file.mode > _FILE_MODE_MAX:
            at.refuse(f"the owner or mode of {file_label} is not one that a file can have")
        targets.add(file.target)


def _check_targets(context: Any, at: KeyPath) -> None:
    """Rejects secrets and configs that have the same target as a mount."""
    mounted = {mount.target for mount in context.spec.container.mounts}
    for file in context.spec.container.files:
        if file.target in mounted:
            _key_path_of(at, file).refuse(f"has two mounts at {file.target}")


def _check_volume_names(context: Any, at: KeyPath) -> None:
    for mount in context.spec.container.mounts:
        if mount.kind == objects.Mount.KIND_VOLUME and mount.source and mount.source not in context.app.volumes:
            at.refuse(f"names the volume {mount.source!r}, which the file does not define under volumes")
        elif mount.kind == objects.Mount.KIND_VOLUME and mount.source:
            is_device = context.app.volumes[mount.source].storage.driver == BLOCK
            if is_device and (mount.subpath or not mount.target.startswith("/dev/")):
                at.refuse(f"the volume {mount.source!r} is a device; mount it below /dev, without a subpath")


_MOUNT_SCHEMA: Schema = {
    "type": "object",
    "properties": {
        "type": choice_schema([*KINDS]),
        "source": {"type": "string"},
        "target": {"type": "string"},
        "read_only": Flag.schema,
        "consistency": {"type": "string"},
        "volume": {
            "type": "object",
            "properties": {"nocopy": Flag.schema, "subpath": {"type": "string"}},
            "additionalProperties": False,
        },
        "bind": {"type": "object"},
        "tmpfs": {
            "type": "object",
            "properties": {"size": Size.schema, "mode": Integer.schema},
            "additionalProperties": False,
        },
    },
    "required": ["type", "target"],
    "patternProperties": {"^x-": {}},
    "additionalProperties": False,
}
_FILE_SCHEMA: Schema = {
    "type": "object",
    "properties": {
        "source": {"type": "string"},
        "target": {"type": "string"},
        **dict.fromkeys(("uid", "gid", "mode"), Integer.schema),
    },
    "required": ["source"],
    "additionalProperties": False,
}
_FILES_SCHEMA: Schema = {"type": "array", "items": {"anyOf": [{"type": "string"}, _FILE_SCHEMA]}}

MOUNTS = (
    Field(
        "volumes",
        "container.mounts",
        Mounts(
            _read_volumes,
            _check_mounts,
            schema={"type": "array", "items": {"anyOf": [{"type": "string"}, _MOUNT_SCHEMA]}},
        ),
        "Tasks run where their [named volumes](storage.md) are. Relative paths are [project "
        "files](project-files.md). Host paths need a [permission](permissions.md)",
        label="mount",
        rule=_check_volume_names,
    ),
    Field(
        "tmpfs",
        "",
        Custom(lambda value, spec, at: _read_tmpfs(value, spec.container, at), schema={"type": ["string", "array"]}),
        "As in Docker: without `size`, up to half of the host's memory, which counts against the task's limit. `size` "
        "takes no percentage",
    ),
    Field(
        "secrets",
        "",
        Custom(_file_reader("secrets"), schema=_FILES_SCHEMA),
        "See [secrets](secrets.md)",
    ),
    Field(
        "configs",
        "",
        Custom(_file_reader("configs"), schema=_FILES_SCHEMA),
        "See [configs](secrets.md)",
    ),
    Field("secrets", "container.files", Files(), label="file", rule=_check_targets),  # checks secrets and configs
)
