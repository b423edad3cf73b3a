"""The files of a project to one tree: each file over those before it, with what it extends and includes.

https://github.com/compose-spec/compose-spec/blob/main/13-merge.md and 14-include.md
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path as FilePath

from cli.compose import env_file, yaml_tree
from cli.compose.expansion import size_of
from cli.compose.findings import Findings
from cli.compose.keys import PROJECT, SERVICE
from cli.compose.paths import absolute, folder_of
from cli.compose.reading import Reading
from cli.compose.tree import Node, Path, Place, plain, text_node
from spec import encodings

FILE_BYTES_MAX = 4 << 20
FILES_MAX = 1000  # that one project is made of
INCLUDES_MAX = 20  # within one another
EXTENDS_MAX = 50  # one after the other
_IMPORTED = ("services", "volumes", "networks", "secrets", "configs", "models")


@dataclass(frozen=True)
class File:
    """A Compose file that has been read; `name` is how messages call it."""

    name: str
    path: str  # absolute, its links not followed
    documents: Sequence[yaml_tree.Document]


@dataclass(frozen=True)
class Level:
    """Files that are read alike: those that were given, or those of one include. `trail`: what includes them."""

    folder: str
    variables: Mapping[str, str]
    trail: tuple[str, ...] = ()


@dataclass
class Loader:
    """`keeps_variables`: values are read, but their variables are not replaced."""

    findings: Findings
    here: str  # the working folder
    home: str
    keeps_variables: bool = False
    # What `environment` of a config or secret stands for, where the file that defines it is read.
    values: dict[Path, str] = field(default_factory=dict)
    _includes: int = 0
    _files: dict[str, File | None] = field(default_factory=dict)
    # By file and variables; the variables are kept with them, so that their id stays theirs.
    _bases: dict[tuple[str, int], tuple[Node | None, Mapping[str, str]]] = field(default_factory=dict)

    def file(self, path: str, name: str, said: Node | None = None, said_path: Path = ()) -> File | None:
        """A file by its absolute path; None where it cannot be read, which is reported at `said`, that names it."""
        if path not in self._files:
            if len(self._files) >= FILES_MAX:
                self.findings.refuse(Place(name, 0), (), f"the project is made of more than {FILES_MAX} files")
                return None
            self._files[path] = None
            if said is not None and not self.findings.may_read(path, said.place, said_path):
                return None
            try:
                text = encodings.read_text(FilePath(path), FILE_BYTES_MAX)
                self._files[path] = File(name, path, yaml_tree.documents(text, name))
            except encodings.NotText as error:
                self.findings.refuse(Place(name, error.line), (), str(error))
            except yaml_tree.YamlRefused as error:
                self.findings.refuse(error.place, (), str(error))
            except OSError as error:
                if said is None:
                    raise
                reason = (
                    "does not exist" if isinstance(error, FileNotFoundError) else f"cannot be read: {error.strerror}"
                )
                self.findings.refuse(said.place, said_path, f"names the file {path}, which {reason}")
        return self._files[path]

    @property
    def read(self) -> list[File]:
        """All files that were read so far."""
        return [file for file in self._files.values() if file is not None]

    def project(self, files: Sequence[File], level: Level) -> Node | None:
        """The files in one tree; None where none of them says anything."""
        found: Node | None = None
        for file in files:
            inner = Level(level.folder, level.variables, (*level.trail, file.path))
            for document in file.documents:
                root = self._read(document, self._reading(level), file)
                if root is None:
                    continue
                root = self._extended(root, file, level)
                if found is not None:
                    found = _without(found, document.replaced)
                root = self._with_includes(root, inner)
                found = root if found is None else PROJECT.merged(found, root)
        return found and self._with_surroundings(found, level)

    def _reading(self, level: Level) -> Reading:
        return Reading(self.findings, level.folder, self.home, None if self.keeps_variables else level.variables)

    def _read(self, document: yaml_tree.Document, reading: Reading, file: File) -> Node | None:
        root = document.root
        if root.value is None:
            return None
        if not root.is_mapping:
            self.findings.refuse(root.place, (), "the file must be a mapping of keys to values")
            return None
        if "version" in root.value:
            self.findings.warn(root.value["version"].place, ("version",), "is obsolete and has no effect; leave it out")
            root = root.without("version")
        self.findings.count(size_of(root), root.place)
        return PROJECT.read(reading, root, ())

    def _with_surroundings(self, root: Node, level: Level) -> Node:
        """Names without a value in `environment` have that of the variable; a build without a context has the folder.
        Notes what configs and secrets hold."""
        variables = level.variables
        for kind in ("secrets", "configs"):
            for name, part in root.entries(kind).items():
                variable = part.get("environment")
                if variable is not None and variable.value in variables:
                    self.values.setdefault((kind, name), variables[variable.value])
        services = {}
        for name, service in root.entries("services").items():
            known = service.entries("environment")
            found = {
                key: text_node(variables[key], each.place)
                for key, each in known.items()
                if each.value is None and key in variables
            }
            if found:
                place = service.value["environment"].place
                service = service.with_entries({"environment": Node({**known, **found}, place)})
            build = service.get("build")
            if build is not None and build.is_mapping and "context" not in build.value:
                context = Node(level.folder, build.place, level.folder, ".")
                service = service.with_entries({"build": build.with_entries({"context": context})})
            services[name] = service
        if not services:
            return root
        return root.with_entries({"services": Node(services, root.value["services"].place)})

    # extends

    def _extended(self, root: Node, file: File, level: Level) -> Node:
        """`root` with all that its services extend below them."""
        services = root.entries("services")
        if not any(each.get("extends") for each in services.values()):
            return root
        done: dict[str, Node] = {}
        found = {name: self._service(name, services, file, level, (), done) for name in services}
        return root.with_entries({"services": Node(found, root.value["services"].place)})

    def _service(
        self,
        name: str,
        services: Mapping[str, Node],
        file: File,
        level: Level,
        trail: tuple[tuple[str, str], ...],
        done: dict[str, Node],
    ) -> Node:
        """The service `name` of `services`, which are all of `file`. `trail`: the services that led here."""
        if name in done:
            return done[name]
        service = services[name]
        extends = service.get("extends")
        if extends is None:
            return service
        own = service.without("extends")
        base = self._base(name, extends, services, file, level, (*trail, (file.path, name)), done)
        if base is not None:
            self.findings.count(size_of(base), extends.place)
            for document in file.documents:
                marks = [path[2:] for path in document.replaced if path[:2] == ("services", name)]
                base = _without(base, [path for path in marks if path])
            own = SERVICE.merged(base, own)
        done[name] = own
        return own

    def _base(
        self,
        name: str,
        extends: Node,
        services: Mapping[str, Node],
        file: File,
        level: Level,
        trail: tuple[tuple[str, str], ...],
        done: dict[str, Node],
    ) -> Node | None:
        path: Path = ("services", name, "extends")
        wanted, other = str(extends.value["service"].value), extends.get("file")
        if other is not None and other.value and other.value != file.path:
            found = self.file(other.value, self.called(other.value), other, (*path, "file"))
            if found is None:
                return None
            file, done = found, {}
            level = Level(folder_of(file.path), level.variables, level.trail)
            services = self._alone(file, level)
        if wanted not in services:
            self.findings.refuse(
                extends.place, path, f"names the service {wanted!r}, which {file.name} does not define"
            )
            return None
        if (file.path, wanted) in trail:
            loop = " -> ".join(each for _, each in (*trail[trail.index((file.path, wanted)) :], (file.path, wanted)))
            self.findings.refuse(extends.place, path, f"leads back to itself: {loop}")
            return None
        if len(trail) > EXTENDS_MAX:
            self.findings.refuse(extends.place, path, f"goes over more than {EXTENDS_MAX} services")
            return None
        return self._service(wanted, services, file, level, trail, done)

    def _alone(self, file: File, level: Level) -> Mapping[str, Node]:
        """The services of a file as they are written in it: nothing is extended or included yet."""
        key = (file.path, id(level.variables))
        if key not in self._bases:
            found: Node | None = None
            for document in file.documents:
                root = self._read(document, self._reading(level), file)
                if root is not None:
                    found = root if found is None else PROJECT.merged(_without(found, document.replaced), root)
            self._bases[key] = found, level.variables
        known, _ = self._bases[key]
        return known.entries("services") if known is not None else {}

    # include

    def _with_includes(self, root: Node, level: Level) -> Node:
        """`root` with what the files that it includes define."""
        include = root.get("include")
        if include is None:
            return root
        root = root.without("include")
        for index, entry in enumerate(include.value):
            imported = self._included(entry, ("include", index), level)
            if imported is not None:
                root = self._imported(root, imported)
        return root

    def _included(self, entry: Node, path: Path, level: Level) -> Node | None:
        paths = entry.get("path")
        if paths is None or not paths.value:
            self.findings.refuse(entry.place, path, "has no path")
            return None
        if len(level.trail) > INCLUDES_MAX:
            self.findings.refuse(entry.place, path, f"is the end of more than {INCLUDES_MAX} files in one another")
            return None
        self._includes += 1
        if self._includes > FILES_MAX:
            self.findings.refuse(entry.place, path, f"the project includes files more than {FILES_MAX} times")
            self.findings.raise_any()
        files = []
        for each in paths.value:
            found = absolute(each.value, level.folder, self.home)
            if found in level.trail:
                loop = " -> ".join(self.called(name) for name in (*level.trail[level.trail.index(found) :], found))
                self.findings.refuse(each.place, path, f"leads back to itself: {loop}")
                return None
            file = self.file(found, self.called(found), each, path)
            if file is None:
                return None
            files.append(file)
        directory = entry.get("project_directory")
        folder = folder_of(files[0].path)
        if directory is not None and directory.value:
            folder = absolute(directory.value, level.folder, self.home)
            if not FilePath(folder).is_dir():
                message = f"names {directory.value}, which is no folder; the one around it is taken, as in Compose"
                self.findings.warn(directory.place, (*path, "project_directory"), message)
                folder = folder_of(folder)
        variables = self._included_variables(entry, path, folder, level)
        return self.project(files, Level(folder, variables, level.trail))

    def _included_variables(self, entry: Node, path: Path, folder: str, level: Level) -> Mapping[str, str]:
        """Those of the file that includes, and below them those of the included project."""
        said = entry.get("env_file")
        if said is None or not said.value:
            beside = f"{folder}/.env"
            given = [text_node(beside, entry.place)] if FilePath(beside).is_file() else []
        else:
            given = said.value
        found: dict[str, str] = {}
        for each in given:
            file = absolute(each.value, level.folder, self.home)
            found |= read_variables(self.findings, file, self.called(file), level.variables, found, (each, path))
        return {**found, **level.variables}

    def _imported(self, root: Node, imported: Node) -> Node:
        added: dict[str, Node] = {}
        for kind, part in imported.value.items():
            if kind not in _IMPORTED:
                # A key that is unknown is refused here as in the first file.
                if kind not in PROJECT.keys and not kind.startswith("x-") and kind not in root.value:
                    added[kind] = part
                continue
            known = root.entries(kind)
            for name, each in part.value.items():
                if name in known and plain(known[name]) != plain(each):
                    place = known[name].place
                    message = f"is defined in {each.place.file} too, which is included; change it in a second file"
                    self.findings.refuse(place, (kind, name), message)
            added[kind] = Node({**part.value, **known}, root.value[kind].place if kind in root.value else part.place)
        return root.with_entries(added)

    def called(self, path: str) -> str:
        """A file as messages name it."""
        return path.removeprefix(f"{self.here}/")


def read_variables(
    findings: Findings,
    path: str,
    name: str,
    above: Mapping[str, str],
    below: Mapping[str, str],
    said: tuple[Node, Path] | None = None,
) -> dict[str, str]:
    """What an env file says; whatever is wrong is reported. Without `said`, which names it, OSError is raised."""

    def unset(variable: str, line: int) -> None:
        findings.warn_of_unset(variable, Place(name, line))

    if said is not None and not findings.may_read(path, said[0].place, said[1]):
        return {}
    try:
        found = env_file.read(FilePath(path), above, below, unset)
    except env_file.EnvFileError as error:
        findings.refuse(Place(name, error.line), (), str(error))
        return {}
    except OSError as error:
        if said is None:
            raise
        findings.refuse(said[0].place, said[1], f"names the file {path}, which {_reason(error)}")
        return {}
    findings.env_files.append(name)
    findings.count(env_file.size_of(found), Place(name, 0))
    return {key: each.value for key, each in found.items()}


def _reason(error: OSError) -> str:
    return "does not exist" if isinstance(error, FileNotFoundError) else f"cannot be read: {error.strerror}"


def _without(root: Node, paths: Sequence[Path]) -> Node:
    """`root` without what is at `paths`."""
    for path in paths:
        root = _cut(root, path)
    return root


def _cut(node: Node, path: Path) -> Node:
    if not path or not node.is_mapping or path[0] not in node.value:
        return node
    key = str(path[0])
    if len(path) == 1:
        return node.without(key)
    return node.with_entries({key: _cut(node.value[key], path[1:])})
